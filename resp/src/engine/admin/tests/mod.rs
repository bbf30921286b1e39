//! Tests of the connection and introspection commands, on simulated agents.

mod connections;
mod fleet;
mod introspection;
mod reference;
