//! The `[[sink]]` tables of a configuration file: their keys, values and printed form.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use toml::de::{DeTable, DeValue};
use weft::text::excerpt;

use super::error::ConfigError;
use super::path::{self, PathKind};
use super::print::quoted;
use super::schema::{SettingSource, Sourced};
use super::secret::{Secret, SecretConfig, secret_file_name};
use super::url::{SecretUrl, sensitive_part};
use super::{duration, spelling, value};

/// The name of the tables.
pub(super) const SINK: &str = "sink";
/// Each sink has a thread, and findings in the peer's summary.
const SINKS_MAX: usize = 32;
const ONE_NAMESPACE: &str =
    "a sink forwards one namespace, so write one [[sink]] table for each, with its own name";

const KEYS: [&str; 11] = [
    "name",
    "namespace",
    "url",
    "prefix",
    "on-gap",
    "second-delete",
    "method",
    "headers",
    "header-files",
    "prefix-url",
    "concurrency",
];

/// One `[[sink]]` table. The sink itself checks the values when it is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SinkConfig {
    pub(super) name: String,
    pub(super) namespace: String,
    pub(super) url: SecretUrl,
    pub(super) prefix: String,
    pub(super) on_gap: Option<String>,
    pub(super) second_delete: Option<Duration>,
    pub(super) http: HttpOptions,
}

/// The keys that only an HTTP sink has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HttpOptions {
    pub(super) method: Option<String>,
    pub(super) headers: BTreeMap<String, SecretConfig>,
    pub(super) prefix_url: Option<SecretUrl>,
    pub(super) concurrency: Option<usize>,
}

/// Returns the file and line of a byte offset.
type Locate<'a> = &'a dyn Fn(usize) -> SettingSource;

/// Parses the value of the top-level key `sink`, which starts at `offset`.
pub(super) fn parse_tables(
    value: &DeValue<'_>,
    offset: usize,
    locate: Locate<'_>,
) -> Result<Vec<Sourced<SinkConfig>>, ConfigError> {
    const NOT_TABLES: &str = "start each sink with the line [[sink]], in double brackets";
    let reject = |offset, problem: &str| ConfigError::BadValue {
        origin: locate(offset),
        problem: problem.to_owned(),
    };
    let mut sinks: Vec<Sourced<SinkConfig>> = Vec::new();
    for item in value.as_array().ok_or_else(|| reject(offset, NOT_TABLES))?.iter() {
        let offset = item.span().start;
        if cfg!(not(feature = "brokers")) {
            return Err(reject(offset, super::broker::NOT_BUILT));
        }
        if sinks.len() == SINKS_MAX {
            return Err(reject(
                offset,
                &format!("too many sinks: an agent runs up to {SINKS_MAX}"),
            ));
        }
        let table = item.get_ref().as_table().ok_or_else(|| reject(offset, NOT_TABLES))?;
        let sink = Table { table, offset, locate }.parse()?;
        if let Some(first) = sinks.iter().find(|other| other.value.name == sink.name) {
            let problem = format!("the sink at {} has the same name: rename one", first.origin);
            return Err(reject(offset, &problem));
        }
        sinks.push(Sourced { value: sink, origin: locate(offset) });
    }
    Ok(sinks)
}

/// Describes the values that are valid, but with which the sink would probably delete nothing.
pub(super) fn warnings(Sourced { value: sink, origin }: &Sourced<SinkConfig>) -> Vec<String> {
    let mut warnings = Vec::new();
    if sink.namespace.contains([',', ';', '|', '*']) {
        let namespace = excerpt(&sink.namespace);
        warnings.push(format!(
            "{origin}: namespace {namespace} is not read as a list or pattern; {ONE_NAMESPACE}"
        ));
    }
    if sink.prefix.ends_with('*') {
        let prefix = excerpt(&sink.prefix);
        warnings.push(format!("{origin}: prefix {prefix} is put before each key; omit the `*`"));
    }
    warnings
}

struct Table<'a> {
    table: &'a DeTable<'a>,
    offset: usize,
    locate: Locate<'a>,
}

impl Table<'_> {
    fn parse(&self) -> Result<SinkConfig, ConfigError> {
        self.check_keys()?;
        let word = |text: &str| match sensitive_part(text) {
            Some(_) => Err("a URL is not valid here".to_owned()),
            None => Ok(text.to_owned()),
        };
        let count = |value: &DeValue<'_>| match value {
            DeValue::Integer(number) => value::count(&number.to_string(), 1),
            _ => Err("expected an integer".to_owned()),
        };
        self.get("namespace", |value| {
            let is_list = |text: &str| text.split_whitespace().nth(1).is_some();
            if value.as_array().is_some() || value.as_str().is_some_and(is_list) {
                return Err(format!("expected one name without spaces; {ONE_NAMESPACE}"));
            }
            Ok(())
        })?;
        Ok(SinkConfig {
            name: self.required("name", word)?,
            namespace: self.required("namespace", |text| value::namespace(&word(text)?))?,
            url: self.required("url", SecretUrl::new)?,
            prefix: self.text("prefix", |text| Ok(text.to_owned()))?.unwrap_or_default(),
            on_gap: self.text("on-gap", word)?,
            second_delete: self.text("second-delete", |text| duration::parse(&word(text)?))?,
            http: HttpOptions {
                method: self.text("method", word)?,
                headers: self.headers()?,
                prefix_url: self.text("prefix-url", SecretUrl::new)?,
                concurrency: self.get("concurrency", count)?,
            },
        })
    }

    fn check_keys(&self) -> Result<(), ConfigError> {
        let unknown = self.table.keys().filter(|key| !KEYS.contains(&&**key.get_ref()));
        let Some(key) = unknown.min_by_key(|key| key.span().start) else { return Ok(()) };
        let typed = key.get_ref().to_ascii_lowercase().replace('_', "-");
        let hint = match spelling::closest(&typed, KEYS.into_iter()) {
            Some(known) => format!("did you mean \"{known}\"?"),
            None => format!(
                "use {}, and put the agent's settings above the first [[{SINK}]]",
                KEYS.join(", ")
            ),
        };
        let problem = format!("unknown key {} in a sink; {hint}", excerpt(key.get_ref()));
        Err(ConfigError::BadValue { origin: (self.locate)(key.span().start), problem })
    }

    fn get<T>(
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

    fn text<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        self.get(key, |value| parse(value.as_str().ok_or("expected a string in quotes")?))
    }

    fn required<T>(
        &self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        self.text(key, parse)?.ok_or_else(|| ConfigError::BadValue {
            origin: (self.locate)(self.offset),
            problem: format!("the sink has no {key}: each one needs a name, namespace and url"),
        })
    }

    /// Merges `headers` and `header-files`.
    fn headers(&self) -> Result<BTreeMap<String, SecretConfig>, ConfigError> {
        let origin = (self.locate)(self.offset);
        let mut headers = BTreeMap::new();
        for (key, is_file) in [("headers", false), ("header-files", true)] {
            self.get(key, |value| {
                const FORM: &str = "expected a table such as { Authorization = \"...\" }";
                for (name, value) in value.as_table().ok_or(FORM)? {
                    // A name with other characters may be a whole header line, with its secret.
                    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
                    let name = Some(name.get_ref()).filter(|name| name.chars().all(is_valid));
                    let (name, text) = name.zip(value.get_ref().as_str()).ok_or(FORM)?;
                    let source = if is_file {
                        let (path, _) = path::resolve(text.as_ref(), PathKind::Plain, &origin)?;
                        SecretConfig::File(path)
                    } else {
                        SecretConfig::Inline(Secret::new(text))
                    };
                    if headers.insert(name.to_ascii_lowercase(), source).is_some() {
                        return Err(format!("{} is set twice: keep one", excerpt(name)));
                    }
                }
                Ok(())
            })?;
        }
        Ok(headers)
    }
}

#[cfg(feature = "brokers")]
impl Sourced<SinkConfig> {
    /// Returns the name and value of each header, reading those that are in files.
    pub(super) fn read_headers(&self) -> Result<Vec<(&str, Secret)>, ConfigError> {
        let mut headers = Vec::new();
        for (name, source) in &self.value.http.headers {
            let value = self.map(|_| source.clone()).read(|text| Ok(Secret::new(text)))?;
            headers.extend(value.map(|value| (name.as_str(), value)));
        }
        Ok(headers)
    }
}

/// Renders the tables as TOML, with comments in place of secrets.
pub(super) fn print(sinks: &[Sourced<SinkConfig>], origins: bool) -> String {
    let mut out = String::new();
    for Sourced { value: sink, origin } in sinks {
        let SinkConfig { name, namespace, url, prefix, on_gap, second_delete, http } = sink;
        let text = |key, value: &str| format!("{key} = {}", quoted(value));
        let url_line = |key, url: &SecretUrl| match url.public() {
            Some(url) => text(key, url),
            None => format!("# {key}: {url}, the rest is not shown"),
        };
        let origin = if origins { format!(" # {origin}") } else { String::new() };
        let mut lines =
            vec![text("name", name), text("namespace", namespace), url_line("url", url)];
        lines.extend((!prefix.is_empty()).then(|| text("prefix", prefix)));
        lines.extend(on_gap.as_ref().map(|policy| text("on-gap", policy)));
        let delay = second_delete.map(weft::text::duration::format);
        lines.extend(delay.map(|delay| text("second-delete", &delay)));
        lines.extend(http.method.as_ref().map(|method| text("method", method)));
        lines.extend(http.prefix_url.as_ref().map(|url| url_line("prefix-url", url)));
        lines.extend(http.concurrency.map(|requests| format!("concurrency = {requests}")));
        lines.extend(http.headers.iter().map(|(name, source)| match source {
            SecretConfig::File(path) if secret_file_name(path) == path.display().to_string() => {
                format!("header-files.{} = {}", quoted(name), quoted(path.display()))
            }
            _ => format!("# headers.{name}: set, not shown"),
        }));
        writeln!(out, "\n[[{SINK}]]{origin}\n{}", lines.join("\n"))
            .expect("invariant: writing to a String cannot fail");
    }
    out
}
