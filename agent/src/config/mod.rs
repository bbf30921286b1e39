//! Layered agent configuration.
//!
//! [`load`] merges flags, `WEFT_*` environment variables, a TOML file and the defaults, in that
//! order of precedence, into an [`AgentConfig`] that records the origin of each value. Validation
//! runs after the merge, so a mistake gives the same message and exit code from any source.
//!
//! This module reads only the configuration file, the files it names, and the environment. It opens
//! no sockets and resolves no names, so host-specific problems (a port in use, an unknown
//! interface) are reported when the agent starts.

mod agent;
mod check;
pub(crate) mod duration;
mod environment;
mod error;
mod file;
mod layer;
mod path;
mod print;
mod secret;
mod setting;
mod suggest;
mod value;

#[cfg(test)]
mod tests;

use std::path::Path;

pub(crate) use self::agent::{AgentConfig, HttpListen, MulticastConfig, NameConfig};
pub(crate) use self::check::check_paths;
pub(crate) use self::environment::misspelt_variables;
pub(crate) use self::error::ConfigError;
pub(crate) use self::layer::Layer;
pub(crate) use self::print::print;
pub(crate) use self::secret::{
    LinkKeys, Secret, parse_keys, read_keys, read_link_keys, read_secret, secret_file_name,
};
pub(crate) use self::setting::Setting;
pub(crate) use self::value::switch;

/// Fuzz target: parses any bytes as a configuration file and as a key file.
pub(crate) fn check_text(bytes: &[u8]) {
    let text = weft::text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into());
    let layer = file::parse("weft.toml", &text);
    let refused = layer.and_then(|layer| AgentConfig::resolve(&[&layer])).err();
    let said = refused.map_or_else(String::new, |error| error.to_string());
    assert!(!said.contains('\n'), "one line: {said}");
    let _ = parse_keys(&text);
}

/// Reads the file (when there is one), lays environment and flags over it and checks the result.
///
/// # Errors
/// The first thing found wrong, as one line that names the place.
pub(crate) fn load(
    flags: &Layer,
    environment: impl IntoIterator<Item = (String, String)>,
    file: Option<&Path>,
) -> Result<AgentConfig, ConfigError> {
    let environment = environment::read(environment)?;
    let file = file.map_or_else(|| Ok(Layer::default()), file::read)?;
    AgentConfig::resolve(&[flags, &environment, &file])
}
