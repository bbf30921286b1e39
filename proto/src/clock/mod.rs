//! Logical clocks: the hybrid clock that timestamps records, and vector clocks.

pub mod hlc;
pub mod vector;
