//! Types that describe a setting: its names, the shape of its value, and the value's origin.

use std::fmt;

/// The form of a setting's value before it is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shape {
    /// One string.
    Text,
    /// An integer in a file, and a string of digits elsewhere.
    Number,
    /// A number or a string in a file, and a string elsewhere.
    Fraction,
    /// Comma-separated strings. A flag can also be repeated, and a file can have an array.
    List,
    /// True or false.
    Switch,
}

/// The description of one setting. `Display` writes its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Setting {
    /// The key in a file, which is also the flag without its leading dashes.
    pub(super) key: &'static str,
    pub(super) shape: Shape,
    /// Whether the value is a secret, which only the environment may supply.
    pub(super) is_secret: bool,
}

impl Setting {
    /// Returns the environment variable.
    pub(super) fn variable(self) -> String {
        variable(self.key)
    }
}

/// Returns the environment variable for a key: `WEFT_` followed by the key in upper case.
pub(super) fn variable(key: &str) -> String {
    format!("WEFT_{}", key.to_ascii_uppercase().replace('-', "_"))
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key)
    }
}

/// The source of a value, as shown by `weft config print --origin`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingSource {
    /// The built-in default.
    Default,
    /// A line of a file, numbered from 1.
    File { path: String, line: usize },
    /// An environment variable.
    Environment(String),
    /// A flag on the command line.
    Flag(Setting),
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "{path}:{line}"),
            Self::Environment(variable) => f.write_str(variable),
            Self::Flag(setting) => write!(f, "--{setting}"),
        }
    }
}

/// A value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sourced<T> {
    pub(crate) value: T,
    pub(crate) origin: SettingSource,
}

impl<T> Sourced<T> {
    /// Converts the value and keeps its origin.
    pub(super) fn map<'a, U>(&'a self, convert: impl FnOnce(&'a T) -> U) -> Sourced<U> {
        Sourced { value: convert(&self.value), origin: self.origin.clone() }
    }
}
