//! Configuration layer: the unvalidated settings from one source, each with its origin.

use std::collections::BTreeMap;

use weft::text::list;

use super::error::ConfigError;
use super::schema::{Setting, SettingSource, Sourced};
use super::sink::SinkConfig;
use super::source::Sources;

/// An unparsed value. Its variant already matches the shape of the setting.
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
    /// Only a file has sinks and sources.
    pub(super) sinks: Vec<Sourced<SinkConfig>>,
    pub(super) sources: Sources,
    /// Likely mistakes that do not prevent the agent from starting.
    pub(super) warnings: Vec<String>,
}

impl Layer {
    pub(crate) fn set(&mut self, setting: Setting, value: Raw, origin: SettingSource) {
        self.values.insert(setting, Sourced { value, origin });
    }

    /// Adds a single-valued flag, if it was given.
    pub(crate) fn flag_text(&mut self, setting: Setting, value: Option<&String>) {
        if let Some(value) = value {
            self.set(setting, Raw::Text(value.clone()), SettingSource::Flag(setting));
        }
    }

    /// Adds the comma-separated items of every occurrence of a flag.
    pub(crate) fn flag_list<'a>(
        &mut self,
        setting: Setting,
        values: impl Iterator<Item = &'a String>,
    ) -> Result<(), ConfigError> {
        let origin = SettingSource::Flag(setting);
        let mut all = Vec::new();
        for value in values {
            match list::split_all(&[value]) {
                Ok(items) => {
                    self.check_split(&items, &origin);
                    all.extend(items);
                }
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

    /// Warns if a value was probably meant to be split differently.
    pub(super) fn check_split(&mut self, items: &[String], origin: &SettingSource) {
        let warning = super::replicated::comma_warning(items).or_else(|| {
            let is_foreign = |item: &String| item.starts_with("[\"") || item.contains(';');
            let advice = "brackets, quotes and semicolons are read as part of an item; write a,b";
            items.iter().any(is_foreign).then(|| advice.to_owned())
        });
        self.warnings.extend(warning.map(|text| format!("{origin}: {text}")));
    }

    pub(crate) fn get(&self, setting: Setting) -> Option<&Sourced<Raw>> {
        self.values.get(&setting)
    }
}
