//! Items of `weft_store` at `714bcfd`. Generated; do not edit.

use super::*;

