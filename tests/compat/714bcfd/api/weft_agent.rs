//! Items of `weft_agent` at `714bcfd`. Generated; do not edit.

use super::*;

