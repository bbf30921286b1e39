//! Items of `weft_cache` at `714bcfd`. Generated; do not edit.

use super::*;

