//! The hybrid logical clock that timestamps records.

pub mod hlc;
