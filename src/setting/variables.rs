//! Reads `WEFT_*` variables, with errors that name the variable and quote no secret.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::secret::has_key;
use crate::text::{list, may_be_secret, trim};
use crate::tree::CollectTree as _;

/// The length at which the parsers truncate a value that they quote.
const QUOTED_CHARS_MAX: usize = 80;

/// A variable or builder method that cannot be used.
#[derive(Clone, Debug)]
pub(crate) struct InvalidSetting {
    pub(crate) name: &'static str,
    pub(crate) problem: String,
}

impl InvalidSetting {
    pub(crate) fn new(name: &'static str, problem: impl Into<String>) -> Self {
        Self { name, problem: problem.into() }
    }
}

/// The variables that are not empty. Deployment templates often leave unused ones empty.
pub(crate) struct Variables(BTreeMap<String, OsString>);

impl Variables {
    pub(crate) fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let set = all.into_iter().filter(|(_, value)| !trim(&value.to_string_lossy()).is_empty());
        Self(set.filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect_tree())
    }

    /// Returns the variables with these names, or misspellings of them.
    pub(crate) fn only(&self, names: &[&str]) -> Self {
        let mut variables = self.0.clone();
        variables.retain(|other, _| names.iter().any(|name| stem(name) == stem(other)));
        Self(variables)
    }

    /// Parses a variable, if it is set.
    pub(crate) fn get<T>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, InvalidSetting> {
        let parse = |text| parse(text).map_err(|problem| invalid(name, text, problem));
        self.text(name)?.map(parse).transpose()
    }

    /// Parses each item of a comma-separated variable, if it is set.
    pub(crate) fn list<T>(
        &self,
        name: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<Vec<T>>, InvalidSetting> {
        let items = self.get(name, |text| list::split_all(&[text]).map_err(|e| e.to_string()))?;
        let parse = |item: &String| parse(item).map_err(|problem| invalid(name, item, problem));
        items.map(|items| items.iter().map(parse).collect()).transpose()
    }

    fn text(&self, name: &'static str) -> Result<Option<&str>, InvalidSetting> {
        if let Some(value) = self.0.get(name) {
            let not_text = || InvalidSetting::new(name, "the value is not valid UTF-8: retype it");
            return value.to_str().map(|text| Some(trim(text))).ok_or_else(not_text);
        }
        // Ignoring `WEFT_SEEDS` would leave a peer alone, and a service may show no log.
        let wanted = stem(name);
        match self.0.keys().find(|other| stem(other) == wanted) {
            Some(other) => {
                Err(InvalidSetting::new(name, format!("it is misspelt as {other:?}: rename that")))
            }
            None => Ok(None),
        }
    }
}

fn stem(name: &str) -> String {
    trim(name).to_ascii_uppercase().trim_end_matches('S').replace(['_', '-'], "")
}

fn invalid(name: &'static str, text: &str, problem: String) -> InvalidSetting {
    InvalidSetting { name, problem: redact(text, problem) }
}

/// Removes a value from its error if it may be a key, a token or a URL with a password.
pub fn redact(text: &str, mut problem: String) -> String {
    if may_be_secret(text) || has_key(text) || text.contains(['@', '?']) {
        let without_scheme = super::value::without_scheme(text, "udp");
        let start = |text: &str| text.chars().take(QUOTED_CHARS_MAX).collect::<String>();
        for quoted in [text, &start(text), &start(without_scheme)] {
            problem = problem.replace(&format!("{quoted:?}"), "(value not shown)");
        }
    }
    problem
}
