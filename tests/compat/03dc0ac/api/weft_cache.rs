//! Items of `weft_cache` at `03dc0ac`. Generated; do not edit.

use super::*;

