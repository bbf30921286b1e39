//! The `[[sink]]` tables of a configuration file: their keys, values and printed form.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use toml::de::DeValue;
use weft::text::excerpt;

use super::error::ConfigError;
use super::path::{self, PathKind};
use super::print::{quoted, url_line};
use super::schema::Sourced;
use super::secret::{Secret, SecretConfig, secret_file_name};
use super::section::{Kind, Locate, Section, word};
use super::url::SecretUrl;
use super::{duration, value};

/// The name of the tables.
pub(super) const SINK: &str = "sink";
/// Each sink has a thread, and findings in the peer's summary.
const SINKS_MAX: usize = 32;
const ONE_NAMESPACE: &str =
    "a sink forwards one namespace, so write one [[sink]] table for each, with its own name";

const KIND: Kind = Kind {
    header: SINK,
    noun: SINK,
    keys: &KEYS,
    required: "a name, namespace and url",
    count_max: SINKS_MAX,
};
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

/// Parses the value of the top-level key `sink`, which starts at `offset`.
pub(super) fn parse_tables(
    value: &DeValue<'_>,
    offset: usize,
    locate: Locate<'_>,
) -> Result<Vec<Sourced<SinkConfig>>, ConfigError> {
    let mut sinks: Vec<Sourced<SinkConfig>> = Vec::new();
    for section in KIND.sections(value, offset, locate)? {
        if cfg!(not(feature = "brokers")) {
            return Err(section.reject(super::broker::NOT_BUILT));
        }
        let sink = section.sink()?;
        if let Some(first) = sinks.iter().find(|other| other.value.name == sink.name) {
            let problem = format!("the sink at {} has the same name: rename one", first.origin);
            return Err(section.reject(problem));
        }
        sinks.push(Sourced { value: sink, origin: section.origin });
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

impl Section<'_> {
    fn sink(&self) -> Result<SinkConfig, ConfigError> {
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

    /// Merges `headers` and `header-files`.
    fn headers(&self) -> Result<BTreeMap<String, SecretConfig>, ConfigError> {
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
                        let (path, _) =
                            path::resolve(text.as_ref(), PathKind::Plain, &self.origin)?;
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
