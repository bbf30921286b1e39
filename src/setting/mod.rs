//! The syntax of the settings that the library, the agent and Python share. Not part of the public
//! API.

pub mod address;
pub mod path;
pub mod secret;
pub mod value;
pub mod variables;
