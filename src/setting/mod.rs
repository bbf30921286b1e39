//! The syntax of the settings that the library and the agent share. Not part of the public API.

pub mod path;
pub mod secret;
pub mod value;
pub(crate) mod variables;
