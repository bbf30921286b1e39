//! Items of `weft_proto` at `03dc0ac`. Generated; do not edit.

use super::*;

