//! Configuration errors. Each message is one line that starts with the file, variable or flag.

use weft::text::excerpt;

use super::schema::{Setting, SettingSource};

/// Number of characters kept at each end of a long message, enough for the origin and the remedy.
const END_CHARS_MAX: usize = 300;

/// An invalid configuration. The process exits with code 78.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("{}: cannot read the configuration: {reason}", one_line(.path))]
    Unreadable { path: String, reason: String },
    #[error("{path}:{line}: not valid TOML: {}", one_line(.reason))]
    Syntax { path: String, line: usize, reason: String },
    #[error("{path}:{line}: unknown key {}; {hint}", excerpt(.key))]
    UnknownKey { path: String, line: usize, key: String, hint: String },
    #[error("{origin}: {setting} must be {wants}, not {found}")]
    WrongType { origin: SettingSource, setting: Setting, wants: &'static str, found: String },
    #[error("{origin}: {}", one_line(.problem))]
    BadValue { origin: SettingSource, problem: String },
}

/// Bounds a message that may quote arbitrary input, and replaces its control characters.
pub(super) fn one_line(problem: &str) -> String {
    let chars = || problem.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c });
    let count = chars().count();
    if count <= 2 * END_CHARS_MAX {
        return chars().collect();
    }
    let tail = chars().skip(count - END_CHARS_MAX);
    chars().take(END_CHARS_MAX).chain("...".chars()).chain(tail).collect()
}
