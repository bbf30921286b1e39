//! Cargo requires a target, and builds a benchmark only on request. See `Cargo.toml`.
