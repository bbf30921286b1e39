//! Tests of the connection and introspection commands, on simulated agents.

mod connections;
mod introspection;
mod reference;
