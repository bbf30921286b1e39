//! Reads the repeated tables of a configuration file, such as `[[sink]]`.

use toml::de::{DeTable, DeValue};
use weft::text::excerpt;

use super::error::ConfigError;
use super::schema::SettingSource;
use super::spelling;
use super::url::sensitive_part;

/// Returns the file and line of a byte offset.
pub(super) type Locate<'a> = &'a dyn Fn(usize) -> SettingSource;

/// A kind of repeated table.
pub(super) struct Kind {
    /// The text between the double brackets.
    pub(super) header: &'static str,
    pub(super) noun: &'static str,
    pub(super) keys: &'static [&'static str],
    /// Completes the phrase "each one needs ...".
    pub(super) required: &'static str,
    pub(super) count_max: usize,
}

/// One table, which has only known keys.
pub(super) struct Section<'a> {
    kind: &'a Kind,
    pub(super) table: &'a DeTable<'a>,
    pub(super) origin: SettingSource,
    locate: Locate<'a>,
}

impl Kind {
    /// Returns the tables in `value`, which starts at `offset`.
    pub(super) fn sections<'a>(
        &'a self,
        value: &'a DeValue<'a>,
        offset: usize,
        locate: Locate<'a>,
    ) -> Result<Vec<Section<'a>>, ConfigError> {
        let Self { header, noun, count_max, .. } = self;
        let not_tables = |offset| ConfigError::BadValue {
            origin: locate(offset),
            problem: format!("start each {noun} with the line [[{header}]], in double brackets"),
        };
        let mut sections = Vec::new();
        for item in value.as_array().ok_or_else(|| not_tables(offset))?.iter() {
            let offset = item.span().start;
            let table = item.get_ref().as_table().ok_or_else(|| not_tables(offset))?;
            let section = Section { kind: self, table, origin: locate(offset), locate };
            if sections.len() == *count_max {
                let problem = format!("too many {noun}s: an agent runs up to {count_max}");
                return Err(section.reject(problem));
            }
            section.check_keys()?;
            sections.push(section);
        }
        Ok(sections)
    }
}

impl Section<'_> {
    /// Returns an error that names the table's first line.
    pub(super) fn reject(&self, problem: impl Into<String>) -> ConfigError {
        ConfigError::BadValue { origin: self.origin.clone(), problem: problem.into() }
    }

    pub(super) fn get<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&DeValue<'_>) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let Some(value) = self.table.get(key) else { return Ok(None) };
        parse(value.get_ref()).map(Some).map_err(|problem| ConfigError::BadValue {
            origin: (self.locate)(value.span().start),
            problem: format!("{key}: {problem}"),
        })
    }

    pub(super) fn text<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        self.get(key, |value| parse(value.as_str().ok_or("expected a string in quotes")?))
    }

    pub(super) fn required<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let Kind { noun, required, .. } = self.kind;
        let missing = || self.reject(format!("the {noun} has no {key}: each one needs {required}"));
        self.text(key, parse)?.ok_or_else(missing)
    }

    fn check_keys(&self) -> Result<(), ConfigError> {
        let Kind { header, noun, keys, .. } = self.kind;
        let unknown = self.table.keys().filter(|key| !keys.contains(&&**key.get_ref()));
        let Some(key) = unknown.min_by_key(|key| key.span().start) else { return Ok(()) };
        let typed = key.get_ref().to_ascii_lowercase().replace('_', "-");
        let hint = match spelling::closest(&typed, keys.iter().copied()) {
            Some(known) => format!("did you mean \"{known}\"?"),
            None if header.contains('.') => format!(
                "use {}, put a source's keys directly below its [[source]], and the agent's \
                 settings above the first one",
                keys.join(", ")
            ),
            None => format!(
                "use {}, and put the agent's settings above the first [[{}]]",
                keys.join(", "),
                header.split('.').next().unwrap_or(header)
            ),
        };
        let problem = format!("unknown key {} in a {noun}; {hint}", excerpt(key.get_ref()));
        Err(ConfigError::BadValue { origin: (self.locate)(key.span().start), problem })
    }
}

/// Accepts any text but a URL with credentials, which a later message would repeat.
pub(super) fn word(text: &str) -> Result<String, String> {
    match sensitive_part(text) {
        Some(_) => Err("a URL is not valid here".to_owned()),
        None => Ok(text.to_owned()),
    }
}
