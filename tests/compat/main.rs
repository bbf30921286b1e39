//! Checks that the files of every release open, and that the programs of 0.1.3 compile. See
//! `README.md`.

mod files;
#[cfg(feature = "programs")]
#[allow(warnings, clippy::all, reason = "frozen programs, which only have to compile")]
#[rustfmt::skip]
#[path = "b2a8843/programs/rust/mod.rs"]
mod programs;
