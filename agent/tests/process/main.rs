//! Tests with real agent processes, on loopback and in network namespaces that the tests create.
//!
//! `loopback` needs no privileges, and `in_netns` needs root, iproute2 and iptables. A test that
//! needs more than Rust is ignored with the reason `needs ...`, and `scripts/test-full.sh` runs it.
//! `.config/nextest.toml` lists the tests that must run alone.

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
