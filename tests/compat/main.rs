//! Checks that programs and files of released versions still work. See `b31bfee/README.md`.

#[rustfmt::skip]
#[path = "b31bfee/api/mod.rs"]
mod api;
mod deprecated;
mod files;
mod metrics;
