//! Layered agent configuration.
//!
//! [`load_with_flags`] merges flags, `WEFT_*` environment variables, a TOML file and the defaults,
//! in that order of precedence, into an [`AgentConfig`] that records the origin of each value.
//! Validation runs after the merge, so a mistake gives the same message and exit code from any
//! source.
//!
//! This module reads only the configuration file, the files it names, and the environment. It opens
//! no sockets and resolves no names, so host-specific problems (a port in use, an unknown
//! interface) are reported when the agent starts.

mod broker;
mod check;
pub(crate) mod duration;
mod environment;
mod error;
mod file;
mod layer;
mod path;
mod print;
pub(crate) mod reload;
mod removed;
mod replicated;
mod resolver;
mod resp;
mod schema;
mod secret;
mod section;
mod settings;
mod sink;
#[cfg(feature = "brokers")]
mod sink_target;
pub(crate) mod source;
mod spelling;
mod strong;
mod suggest;
mod table;
mod url;
mod validate;
mod value;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

pub(crate) use self::broker::open_broker;
pub(crate) use self::check::{check_paths, check_strong_dir};
pub(crate) use self::environment::misspelt_variables;
pub(crate) use self::error::ConfigError;
use self::layer::Layer;
use self::reload::ConfigSources;
pub(crate) use self::removed::flag_error as removed_flag_error;
use self::resolver::Resolver;
pub(crate) use self::resp::RespConfig;
pub(crate) use self::secret::{
    LinkKeys, Secret, parse_keys, read_keys, read_link_keys, read_secret, secret_file_name,
};
pub(crate) use self::settings::{AgentConfig, SettingArgs, print};
#[cfg(feature = "brokers")]
pub(crate) use self::sink_target::open_sinks;
pub(crate) use self::url::sensitive_part;
pub(crate) use self::value::{HttpListen, log_filter as parse_log_filter};

/// Environment variable that names the configuration file if `--config` is absent.
pub(crate) const CONFIG_VARIABLE: &str = "WEFT_CONFIG";

/// Loads the configuration from `flags`, the process environment and the file that either names.
pub(crate) fn load_with_flags(flags: &SettingArgs) -> Result<AgentConfig, ConfigError> {
    load_sources(&sources(flags)?)
}

/// Returns `flags` together with the file that they or the process environment name.
pub(crate) fn sources(flags: &SettingArgs) -> Result<ConfigSources, ConfigError> {
    let from_env = std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty());
    let file = flags.config.clone().or_else(|| from_env.map(PathBuf::from));
    Ok(ConfigSources { flags: flags.layer()?, file })
}

/// Loads the configuration from `sources` and the process environment.
pub(crate) fn load_sources(sources: &ConfigSources) -> Result<AgentConfig, ConfigError> {
    load(&sources.flags, process_environment(), sources.file.as_deref())
}

/// Loads the configuration from `file` alone. Of the environment, only removed settings count.
pub(crate) fn load_file(file: &Path) -> Result<AgentConfig, ConfigError> {
    process_environment().try_for_each(|(name, text)| environment::check_removed(&name, &text))?;
    let mut config = load(&Layer::default(), [], Some(file))?;
    config.warnings.extend(source::excuse_variables(&mut config.sources));
    Ok(config)
}

/// Loads only the `[[source]]` tables of `file`, whose other settings may rely on an agent's flags.
#[cfg(feature = "postgres")]
pub(crate) fn load_source_tables(file: &Path) -> Result<source::Sources, ConfigError> {
    Ok(file::read(file)?.sources)
}

/// Returns the environment variables as strings. Invalid UTF-8 is converted lossily, so that a
/// malformed `WEFT_*` value is rejected instead of skipped.
pub(crate) fn process_environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    })
}

/// Fuzz target: parses any bytes as a configuration file and as a key file.
pub(crate) fn check_text(bytes: &[u8]) {
    let text = weft::text::decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into());
    let layer = file::parse("weft.toml", &text);
    let rejection = layer.and_then(|layer| resolve(&[&layer])).err();
    let message = rejection.map_or_else(String::new, |error| error.to_string());
    assert!(!message.contains('\n'), "error message must be a single line: {message}");
    let _ = parse_keys(&text);
}

/// Merges the flags, the environment and the optional file, and validates the result.
///
/// Returns the first error, as a single line that names the offending flag, variable or file line.
fn load(
    flags: &Layer,
    environment: impl IntoIterator<Item = (String, String)>,
    file: Option<&Path>,
) -> Result<AgentConfig, ConfigError> {
    let environment = environment::read(environment)?;
    let file = file.map_or_else(|| Ok(Layer::default()), file::read)?;
    resolve(&[flags, &environment, &file])
}

/// Merges `layers`, highest precedence first, and validates the result.
fn resolve(layers: &[&Layer]) -> Result<AgentConfig, ConfigError> {
    let resolver = Resolver::new(layers);
    let mut config = AgentConfig::resolve(&resolver)?;
    config.choose_default_ip();
    config.resp.raise_default_limit(&mut config.replicated_limit);
    config.warnings.extend(settings::durations().filter_map(|it| resolver.unit_warning(it)));
    let warnings = validate::validate(&config)?;
    config.warnings.extend(warnings);
    Ok(config)
}
