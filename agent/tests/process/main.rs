//! Tests with real agent processes, on loopback and in network namespaces that the tests create.
//!
//! `loopback` needs no privileges. `in_netns` needs root, iproute2 and iptables, and fails without
//! them. `.config/nextest.toml` lists the tests that must run alone.

#![cfg_attr(
    not(target_os = "linux"),
    expect(dead_code, unused_imports, reason = "some helpers serve only the tests for Linux")
)]

mod agents;
mod diagnosis;
#[cfg(target_os = "linux")]
mod in_netns;
mod loopback;
#[cfg(target_os = "linux")]
mod netns;
#[cfg(target_os = "linux")]
mod pty;
mod support;
