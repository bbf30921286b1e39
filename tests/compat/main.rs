//! Checks that programs and files of released versions still work. See `README.md`.

#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "b31bfee/api/mod.rs"]
mod api_b31bfee;
#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "fc357ba/api/mod.rs"]
mod api_fc357ba;
mod deprecated;
mod features;
mod files;
mod metrics;
