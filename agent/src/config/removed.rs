//! Errors for settings and forms that version 0.1.3 accepted, each with its remedy.
//!
//! An unknown variable causes only a warning, after which an agent could start without its
//! snapshots. A removed setting is therefore refused in every source.

use weft::text::list;

use super::error::ConfigError;
use super::schema::{Setting, SettingSource, variable};

/// The key of each removed setting, and that of its successor.
const SETTINGS: [(&str, Option<&str>); 4] = [
    ("held", Some("replicated")),
    ("held-dir", Some("replicated-dir")),
    ("held-limit", Some("replicated-limit")),
    ("resp-regions-upgraded", None),
];

/// Returns the error for an unknown `flag`, with its dashes, if it names a removed setting.
pub(crate) fn flag_error(flag: &str) -> Option<String> {
    problem(flag, |key| format!("--{key}")).map(|problem| format!("{flag}: {problem}"))
}

/// Fails if `key` names a removed setting.
pub(super) fn check_key(key: &str, origin: &SettingSource) -> Result<(), ConfigError> {
    refuse(problem(key, str::to_owned), origin)
}

/// Fails if the variable `name` is, or resembles, that of a removed setting.
pub(super) fn check_variable(name: &str) -> Result<(), ConfigError> {
    const HELD: &str = "the WEFT_HELD variables were removed; use WEFT_REPLICATED, \
                        WEFT_REPLICATED_DIR or WEFT_REPLICATED_LIMIT instead";
    let resemblance = || name.starts_with("WEFT_HELD").then(|| HELD.to_owned());
    let problem = problem(name, variable).or_else(resemblance);
    refuse(problem, &SettingSource::Environment(name.to_owned()))
}

/// Fails for a seed flag such as `file:/a,b`, which version 0.1.3 read as one path. Splitting it
/// would silently give the file `/a` and the host `b`.
pub(super) fn check_seed_flag(seed: Setting, value: &str) -> Result<(), ConfigError> {
    const AMBIGUOUS: &str = "a seed without a port follows a file; write \\, for a comma in the \
                             path, or give the seed its port or its own flag";
    let items = list::split(value);
    let starts_with_file = items.first().is_some_and(|item| item.starts_with("file:"));
    let is_ambiguous = starts_with_file && items.iter().any(|item| !item.contains(':'));
    refuse(is_ambiguous.then(|| AMBIGUOUS.to_owned()), &SettingSource::Flag(seed))
}

/// Describes the removed setting that a source calls `name`. `spell` gives a key in that form.
fn problem(name: &str, spell: impl Fn(&str) -> String) -> Option<String> {
    let (key, successor) = SETTINGS.into_iter().find(|(key, _)| spell(key) == name)?;
    Some(match successor {
        Some(successor) => {
            let successor = spell(successor);
            format!(
                "the setting {key} was removed; use {successor} instead, and delete the old setting"
            )
        }
        None => format!("the setting {key} is no longer needed; remove it"),
    })
}

fn refuse(problem: Option<String>, origin: &SettingSource) -> Result<(), ConfigError> {
    problem.map_or(Ok(()), |problem| Err(ConfigError::BadValue { origin: origin.clone(), problem }))
}
