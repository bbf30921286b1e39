//! Resolves each setting to a typed value from the highest layer that sets it.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use weft::mesh::{InvalidSeed, SeedSpec};
use weft::setting::value::Seed;

use super::error::{ConfigError, one_line};
use super::layer::{Layer, Raw};
use super::path::{self, PathKind};
use super::schema::{Setting, SettingSource, Sourced};
use super::secret::{Secret, SecretConfig};
use super::sink::SinkConfig;
use super::source::Sources;
use super::url::{SecretUrl, sensitive_part};
use super::value;

/// Looks settings up in the layers, in order of precedence.
pub(super) struct Resolver<'a> {
    layers: &'a [&'a Layer],
    warnings: RefCell<Vec<String>>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(layers: &'a [&'a Layer]) -> Self {
        let warnings = layers.iter().flat_map(|layer| layer.warnings.clone()).collect();
        Self { layers, warnings: RefCell::new(warnings) }
    }

    /// Returns the warnings of the layers, followed by those from resolving values.
    pub(super) fn take_warnings(&self) -> Vec<String> {
        self.warnings.take()
    }

    pub(super) fn sinks(&self) -> Vec<Sourced<SinkConfig>> {
        self.layers.iter().flat_map(|layer| layer.sinks.clone()).collect()
    }

    pub(super) fn sources(&self) -> Sources {
        self.layers.iter().flat_map(|layer| layer.sources.clone()).collect()
    }

    fn find(&self, setting: Setting) -> Option<&Sourced<Raw>> {
        self.layers.iter().find_map(|layer| layer.get(setting))
    }

    /// Warns of a duration without a unit that was probably meant as milliseconds.
    pub(super) fn unit_warning(&self, setting: Setting) -> Option<String> {
        let Sourced { value: Raw::Text(text), origin } = self.find(setting)? else { return None };
        let number = weft::text::trim(text).parse().ok().filter(|&number| number >= 100)?;
        let meaning = weft::text::duration::format(std::time::Duration::from_secs(number));
        Some(format!(
            "{origin}: {number} has no unit, so it means {meaning}; write {number}ms or {number}s"
        ))
    }

    /// Resolves a path that is, or is part of, the value of `setting`.
    pub(super) fn path(
        &self,
        setting: Setting,
        given: &Path,
        kind: PathKind,
    ) -> Result<PathBuf, String> {
        let origin = self.find(setting).map_or(&SettingSource::Default, |raw| &raw.origin);
        let (path, warning) = path::resolve(given, kind, origin)?;
        self.warnings
            .borrow_mut()
            .extend(warning.map(|text| format!("{origin}: {}", one_line(&text))));
        Ok(path)
    }

    /// Parses a seed. Host names are resolved later, while the agent runs.
    pub(super) fn seed(&self, setting: Setting, text: &str) -> Result<String, String> {
        let mut seed: Seed = text.parse().map_err(|error: InvalidSeed| error.to_string())?;
        if let SeedSpec::File(path) = &mut seed.spec {
            *path = self.path(setting, path, PathKind::File)?;
        }
        Ok(seed.to_string())
    }

    /// Parses a text setting, or the text `default` if it is unset.
    pub(super) fn text<T>(
        &self,
        setting: Setting,
        default: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<T>, ConfigError> {
        self.parse_text(setting, default, &parse)
    }

    /// Takes a trait object, so that it is compiled once per type rather than once per setting.
    fn parse_text<T>(
        &self,
        setting: Setting,
        default: &str,
        parse: &dyn Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<T>, ConfigError> {
        let (text, origin) = match self.find(setting) {
            Some(Sourced { value: Raw::Text(text), origin }) => (text.as_str(), origin.clone()),
            _ => (default, SettingSource::Default),
        };
        match parse(text) {
            Ok(value) => Ok(Sourced { value, origin }),
            Err(problem) => Err(bad_value(origin, text, problem)),
        }
    }

    /// Parses an optional URL. The errors of `parse` must not contain its secrets.
    pub(super) fn url(
        &self,
        setting: Setting,
        parse: impl Fn(&str) -> Result<Option<SecretUrl>, String>,
    ) -> Result<Sourced<Option<SecretUrl>>, ConfigError> {
        let Sourced { value, origin } = self.text_or(setting, Ok(None), |text| Ok(parse(text)))?;
        match value {
            Ok(value) => Ok(Sourced { value, origin }),
            Err(problem) => Err(ConfigError::BadValue { origin, problem }),
        }
    }

    /// Parses a text setting, or returns the value `default` if it is unset.
    pub(super) fn text_or<T>(
        &self,
        setting: Setting,
        default: T,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<T>, ConfigError> {
        match self.find(setting) {
            Some(_) => self.parse_text(setting, "", &parse),
            None => Ok(Sourced { value: default, origin: SettingSource::Default }),
        }
    }

    /// Parses a text setting that has no default.
    pub(super) fn optional<T>(
        &self,
        setting: Setting,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<Option<T>>, ConfigError> {
        self.text_or(setting, None, |text| parse(text).map(Some))
    }

    /// Parses a whole number of at least `min`.
    pub(super) fn count(
        &self,
        setting: Setting,
        default: usize,
        min: usize,
    ) -> Result<Sourced<usize>, ConfigError> {
        self.text_or(setting, default, |text| value::count(text, min))
    }

    /// Parses each item of a list setting, which is empty by default.
    pub(super) fn list(
        &self,
        setting: Setting,
        parse: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Sourced<Vec<String>>, ConfigError> {
        let Some(Sourced { value: Raw::List(items), origin }) = self.find(setting) else {
            return Ok(Sourced { value: Vec::new(), origin: SettingSource::Default });
        };
        let origin = origin.clone();
        match items.iter().map(|item| parse(item)).collect() {
            Ok(value) => Ok(Sourced { value, origin }),
            Err(problem) => Err(bad_value(origin, &items.join(","), problem)),
        }
    }

    /// Resolves a secret that is set either in the environment (`inline`) or as a path (`file`).
    /// Setting both is an error.
    pub(super) fn secret(
        &self,
        file: Setting,
        inline: Setting,
    ) -> Result<Sourced<SecretConfig>, ConfigError> {
        let from_env = match self.find(inline) {
            None => None,
            Some(Sourced {
                value: Raw::Text(secret),
                origin: origin @ SettingSource::Environment(_),
            }) => {
                let value = SecretConfig::Inline(Secret::new(secret));
                Some(Sourced { value, origin: origin.clone() })
            }
            Some(Sourced { origin, .. }) => {
                let problem = format!(
                    "secrets cannot be set in the configuration file: put it in a private file \
                     and set {file}"
                );
                return Err(ConfigError::BadValue { origin: origin.clone(), problem });
            }
        };
        let none = SecretConfig::None;
        let from_file = self.text_or(file, none, |path| {
            self.path(file, path.as_ref(), PathKind::File).map(SecretConfig::File)
        })?;
        match from_env {
            Some(from_env) if from_file.value != SecretConfig::None => Err(ConfigError::BadValue {
                origin: from_env.origin,
                problem: format!("conflicts with {}: set only one of them", from_file.origin),
            }),
            Some(from_env) => Ok(from_env),
            None => Ok(from_file),
        }
    }

    /// Returns a boolean setting, which is false by default.
    pub(super) fn switch(&self, setting: Setting) -> Result<Sourced<bool>, ConfigError> {
        Ok(match self.find(setting) {
            Some(Sourced { value: Raw::Switch(value), origin }) => {
                Sourced { value: *value, origin: origin.clone() }
            }
            _ => Sourced { value: false, origin: SettingSource::Default },
        })
    }
}

/// Returns the error for the value `text`. Parsers quote their input, so `problem` is replaced if
/// that is a URL with credentials, such as a broker's in the wrong setting.
fn bad_value(origin: SettingSource, text: &str, problem: String) -> ConfigError {
    const HIDDEN: &str = "a URL with credentials or options (not shown) is not valid here; for a \
                          broker, set `broker` or `gateway-broker`";
    let problem = if sensitive_part(text).is_some() { HIDDEN.to_owned() } else { problem };
    ConfigError::BadValue { origin, problem }
}
