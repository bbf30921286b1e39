//! Items of `weft_resp` at `03dc0ac`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_resp::Config) { let _: &Option<Duration> = &a.slow_log_threshold; } };
const _: () = { fn f(a: &weft_resp::Config) { let _: &usize = &a.slow_log_len; } };
const _: () = { fn f() { let _: weft_resp::Events = <weft_resp::Events>::STREAM; } };
const _: () = { fn f(a: &weft_resp::Stats) { let _: &Option<usize> = &a.max_bytes; } };
const _: () = { fn f(a: &weft_resp::Stats) { let _: &Vec<weft::status::Finding> = &a.findings; } };
