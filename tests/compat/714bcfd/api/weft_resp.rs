//! Items of `weft_resp` at `714bcfd`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_resp::Config) { let _: &bool = &a.regions_upgraded; } };
