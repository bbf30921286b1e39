//! Items of `weft_strong` at `714bcfd`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::TrustsOwnClock { .. } = a { } } };
const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::IgnoresEarlierHolders { .. } = a { } } };
