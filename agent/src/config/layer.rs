//! Configuration layer: the unvalidated settings from one source, each with its origin.

use std::collections::BTreeMap;
use std::fmt;

use weft::text::list;

use super::error::ConfigError;
use super::setting::Setting;

/// Who set a value: `weft config print --origin` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SettingSource {
    /// Nobody: the program's own choice.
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

/// A checked value and who set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sourced<T> {
    pub(crate) value: T,
    pub(crate) origin: SettingSource,
}

/// A value before its meaning is checked; its shape is already the setting's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Raw {
    Text(String),
    List(Vec<String>),
    Switch(bool),
}

/// The settings from one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layer {
    values: BTreeMap<Setting, Sourced<Raw>>,
    /// Likely mistakes that do not prevent the agent from starting.
    pub(super) warnings: Vec<String>,
}

impl Layer {
    pub(crate) fn set(&mut self, setting: Setting, value: Raw, origin: SettingSource) {
        self.values.insert(setting, Sourced { value, origin });
    }

    /// Adds a flag that takes one value, when it was given.
    pub(crate) fn flag_text(&mut self, setting: Setting, value: Option<&String>) {
        if let Some(value) = value {
            self.set(setting, Raw::Text(value.clone()), SettingSource::Flag(setting));
        }
    }

    /// Adds the comma-separated items of every occurrence of a flag.
    pub(crate) fn flag_list(
        &mut self,
        setting: Setting,
        values: &[String],
    ) -> Result<(), ConfigError> {
        let origin = SettingSource::Flag(setting);
        let mut all = Vec::new();
        for value in values {
            match list::split_all(&[value]) {
                Ok(items) if is_one_item(setting, &items) => all.push(value.clone()),
                Ok(items) => all.extend(items),
                Err(error) => {
                    return Err(ConfigError::BadValue { origin, problem: error.to_string() });
                }
            }
        }
        if !all.is_empty() {
            self.set(setting, Raw::List(all), origin);
        }
        Ok(())
    }

    /// Adds an on/off flag, when it was given.
    pub(crate) fn flag_switch(&mut self, setting: Setting, value: Option<bool>) {
        if let Some(value) = value {
            self.set(setting, Raw::Switch(value), SettingSource::Flag(setting));
        }
    }

    pub(crate) fn get(&self, setting: Setting) -> Option<&Sourced<Raw>> {
        self.values.get(&setting)
    }
}

/// Detects an unescaped comma inside a scope's pattern or a seed file's path, which earlier releases
/// accepted in flags. The parts cannot be a list, because one lacks a character that all items have.
fn is_one_item(setting: Setting, parts: &[String]) -> bool {
    let one_lacks = |required| parts.len() > 1 && parts.iter().any(|part| !part.contains(required));
    match setting {
        Setting::Scope => one_lacks('='),
        Setting::Seed => one_lacks(':') && parts[0].starts_with("file:"),
        _ => false,
    }
}
