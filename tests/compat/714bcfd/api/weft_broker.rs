//! Items of `weft_broker` at `714bcfd`. Generated; do not edit.

use super::*;

