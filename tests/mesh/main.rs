//! Tests of `Mesh` through the public API, most of them in virtual time.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod api;
mod regions;
mod services;
mod virtual_time;
