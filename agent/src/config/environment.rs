//! Reads `WEFT_*` environment variables into a [`Layer`].
//!
//! An unknown variable causes a warning and not an error, because other programs can use the
//! prefix. That of a removed setting is an error.

use weft::text::{excerpt, list, trim};

use super::error::ConfigError;
use super::layer::{Layer, Raw};
use super::schema::{Setting, SettingSource, Shape};
use super::{removed, settings, spelling, value};

const PREFIX: &str = "WEFT_";
/// Variables that the command line reads or sets, in addition to the settings.
const COMMAND_VARIABLES: [&str; 5] =
    ["WEFT_AGENT", "WEFT_CONFIG", "WEFT_FENCING_TOKEN", "WEFT_OUTPUT", "WEFT_TIMEOUT"];
/// The build script reads this variable, and `cargo run` passes it on.
const BUILD_VARIABLE: &str = "WEFT_COMMIT";

/// Reads the settings among `variables`. An empty variable counts as unset, because deployment
/// templates often leave variables empty.
pub(super) fn read(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Layer, ConfigError> {
    let mut layer = Layer::default();
    for (variable, text) in variables {
        check_removed(&variable, &text)?;
        if is_unknown(&variable, &text) {
            layer.warnings.push(misspelling(&variable).unwrap_or_else(|| {
                format!("ignoring unknown variable {}; see `weft agent --help`", excerpt(&variable))
            }));
        }
        let text = trim(&text);
        let setting = settings::from_variable(&variable);
        let Some(setting) = setting.filter(|_| !text.is_empty()) else { continue };
        let origin = SettingSource::Environment(variable);
        let raw = match setting.shape {
            Shape::Text | Shape::Number | Shape::Fraction => Raw::Text(text.to_owned()),
            Shape::List => Raw::List(list::split(text)),
            Shape::Switch => match value::switch(text) {
                Ok(on) => Raw::Switch(on),
                Err(problem) => return Err(ConfigError::BadValue { origin, problem }),
            },
        };
        if let Raw::List(items) = &raw {
            layer.check_split(items, &origin);
        }
        layer.set(setting, raw, origin);
    }
    Ok(layer)
}

/// Fails if a variable sets a removed setting.
pub(super) fn check_removed(name: &str, text: &str) -> Result<(), ConfigError> {
    if is_unknown(name, text) { removed::check_variable(name) } else { Ok(()) }
}

/// Returns a warning for each of `variables` that resembles a known one.
pub(crate) fn misspelt_variables(
    variables: impl IntoIterator<Item = (String, String)>,
) -> impl Iterator<Item = String> {
    let unknown = variables.into_iter().filter(|(name, text)| is_unknown(name, text));
    unknown.filter_map(|(name, _)| misspelling(&name))
}

fn is_unknown(name: &str, text: &str) -> bool {
    // Kubernetes generates these for every service whose name starts with `weft`.
    let is_service_link = name.contains("_SERVICE_")
        || name.contains("_PORT_")
        || (name.ends_with("_PORT") && text.contains("://"));
    name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
        && !trim(text).is_empty()
        && !is_service_link
        && name != BUILD_VARIABLE
        && !COMMAND_VARIABLES.contains(&name)
        && settings::from_variable(name).is_none()
}

fn misspelling(name: &str) -> Option<String> {
    let variables = settings::all().map(Setting::variable);
    let known: Vec<_> = variables.chain(COMMAND_VARIABLES.map(str::to_owned)).collect();
    let known = || known.iter().map(|variable| &variable[PREFIX.len()..]);
    let typed = name[PREFIX.len()..].to_ascii_uppercase().replace('-', "_");
    // A name can also have a word too many (`BIND_ADDR`) or too few (`TOKEN_FILE`).
    let extends = |known: &&str| typed.strip_prefix(*known).is_some_and(|s| s.starts_with('_'));
    let shortens = |known: &&str| known.strip_suffix(&*typed).is_some_and(|s| s.ends_with('_'));
    let suggestion = known()
        .find(shortens)
        .or_else(|| spelling::closest(&typed, known()))
        .or_else(|| known().filter(extends).max_by_key(|known| known.len()))?;
    Some(format!("ignoring unknown variable {}; did you mean {PREFIX}{suggestion}?", excerpt(name)))
}
