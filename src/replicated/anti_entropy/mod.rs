//! Anti-entropy between two replicas: compares fingerprints and copies the values that differ.

pub(super) mod round;
pub(super) mod serve;
pub(super) mod spans;
pub(super) mod twigs;
