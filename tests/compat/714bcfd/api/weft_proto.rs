//! Items of `weft_proto` at `714bcfd`. Generated; do not edit.

use super::*;

