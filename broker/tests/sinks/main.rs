//! Tests of the sinks against real servers.

mod http;
mod runner;
mod suite;
