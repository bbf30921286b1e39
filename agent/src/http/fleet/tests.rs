//! Tests of the fleet view without I/O.
