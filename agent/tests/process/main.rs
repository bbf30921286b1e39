//! Tests with real agent processes, on loopback and in network namespaces that the tests create.
//!
//! `loopback` needs no privileges. `in_netns` needs root, iproute2 and iptables, and fails without
//! them. `.config/nextest.toml` lists the tests that must run alone.

mod agents;
mod diagnosis;
mod in_netns;
mod loopback;
mod netns;
mod pty;
mod support;
