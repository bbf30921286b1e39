//! Checks that programs and files of released versions still work. See `README.md`.

#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "b31bfee/api/mod.rs"]
mod api_b31bfee;
#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "fc357ba/api/mod.rs"]
mod api_fc357ba;
#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "03dc0ac/api/mod.rs"]
mod api_03dc0ac;
#[cfg(feature = "api")]
#[rustfmt::skip]
#[path = "714bcfd/api/mod.rs"]
mod api_714bcfd;
mod deprecated;
mod features;
mod files;
mod metrics;
