//! The `[[source]]` tables of a configuration file: their keys, values and printed form.

use std::fmt;

use toml::de::DeValue;
use weft::status::sources::TABLES_MAX;
use weft::text::excerpt;
#[cfg(feature = "postgres")]
use weft_store::source::{Mode, Source, Table};

use super::error::ConfigError;
use super::print::{quoted, url_line};
use super::schema::Sourced;
use super::section::{Kind, Locate, Section, word};
use super::url::SecretUrl;
use super::value;

/// The name of the tables.
pub(super) const SOURCE: &str = "source";
#[cfg(not(feature = "postgres"))]
pub(crate) const NOT_BUILT: &str = "this build of weft cannot follow PostgreSQL; use a release \
                                    binary, or build it with --features postgres";

const KIND: Kind = Kind {
    header: SOURCE,
    noun: SOURCE,
    keys: &["url", "mode", "standbys", "table"],
    required: "a url and a [[source.table]]",
    // Each has a buffer of changes, and a finding in the peer's summary.
    count_max: 16,
};
const TABLE_KIND: Kind = Kind {
    header: "source.table",
    noun: "source table",
    keys: &["table", "namespace", "keys", "tags"],
    required: "a table, a namespace, and keys or tags",
    count_max: TABLES_MAX,
};

pub(crate) type Sources = Vec<Sourced<SourceConfig>>;

/// One `[[source]]` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceConfig {
    servers: Servers,
    tables: Vec<TableConfig>,
    #[cfg(feature = "postgres")]
    pub(crate) source: Source,
    /// Why a variable has no usable URL. `source` then has a placeholder, and must not connect.
    unresolved: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Servers {
    url: Location,
    mode: &'static str,
    standbys: Vec<Location>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    Url(SecretUrl),
    /// The name of the environment variable that has the URL.
    Variable(String),
}

impl Location {
    fn parse(text: &str) -> Result<Self, String> {
        let is_name = |it: &&str| it.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
        let name = text.trim().strip_prefix("${").and_then(|it| it.strip_suffix('}'));
        match name.filter(is_name) {
            Some(name) => Ok(Self::Variable(name.to_owned())),
            None => SecretUrl::new(text).map(Self::Url).map_err(|_| {
                "expected postgres://USER@HOST/DATABASE, or a variable as in ${DATABASE_URL}".into()
            }),
        }
    }

    /// Returns the text in the file, unless it can contain a secret.
    fn public(&self) -> Option<String> {
        match self {
            Self::Url(url) => url.public().map(str::to_owned),
            Self::Variable(_) => Some(self.to_string()),
        }
    }

    /// Passes the URL to `open`. A variable's problem goes to `unresolved`, because printing a
    /// script needs no URL.
    #[cfg(feature = "postgres")]
    fn open(
        &self,
        unresolved: &mut Option<String>,
        open: impl Fn(&str) -> Result<Source, weft_store::source::InvalidSource>,
    ) -> Result<Source, String> {
        let open = |url: &str| open(url).map_err(|it| it.to_string());
        let url = match self {
            Self::Url(url) => return open(url.expose()),
            Self::Variable(name) => std::env::var(name).ok().filter(|it| !it.trim().is_empty()),
        };
        let url = url.ok_or_else(|| "the variable is not set; set it to the URL".to_owned());
        url.and_then(|url| open(&url)).or_else(|problem| {
            unresolved.get_or_insert_with(|| format!("{self}: {problem}"));
            open(&format!("postgres://{self}/unknown"))
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(url) => url.fmt(f),
            Self::Variable(name) => write!(f, "${{{name}}}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TableConfig {
    table: String,
    namespace: String,
    keys: Vec<String>,
    tags: Vec<String>,
}

/// Parses the value of the top-level key `source`, which starts at `offset`.
pub(super) fn parse_tables(
    value: &DeValue<'_>,
    offset: usize,
    locate: Locate<'_>,
) -> Result<Sources, ConfigError> {
    let mut sources = Sources::new();
    for section in KIND.sections(value, offset, locate)? {
        let servers = servers(&section)?;
        let tables = section.table.get("table");
        let tables = tables.map(|it| TABLE_KIND.sections(it.get_ref(), it.span().start, locate));
        let tables = tables.transpose()?.unwrap_or_default();
        let earlier: usize = sources.iter().map(|it| it.value.tables.len()).sum();
        if tables.is_empty() {
            return Err(section.reject("the source has no table: add a [[source.table]] below it"));
        } else if earlier + tables.len() > TABLES_MAX {
            let problem = format!("too many source tables: an agent runs up to {TABLES_MAX}");
            return Err(section.reject(problem));
        }
        let tables = tables.iter().map(|it| Ok((it, table(it)?))).collect::<Result<_, _>>()?;
        let value = open(&section, servers, tables, &sources)?;
        sources.push(Sourced { value, origin: section.origin });
    }
    Ok(sources)
}

fn servers(section: &Section<'_>) -> Result<Servers, ConfigError> {
    let mode = |text: &str| {
        let mode = ["notify", "log"].into_iter().find(|it| it.eq_ignore_ascii_case(text.trim()));
        mode.ok_or_else(|| r#"expected "notify" or "log""#.to_owned())
    };
    let standbys = |value: &DeValue<'_>| {
        let urls = strings(value, "postgres://USER@HOST/DATABASE")?;
        urls.iter().map(|url| Location::parse(url)).collect()
    };
    Ok(Servers {
        url: section.required("url", Location::parse)?,
        mode: section.text("mode", mode)?.unwrap_or("notify"),
        standbys: section.get("standbys", standbys)?.unwrap_or_default(),
    })
}

fn strings(value: &DeValue<'_>, example: &str) -> Result<Vec<String>, String> {
    let items = value.as_array().and_then(|items| {
        items.iter().map(|item| Some(item.get_ref().as_str()?.to_owned())).collect()
    });
    items.ok_or_else(|| format!(r#"expected an array of strings, such as ["{example}"]"#))
}

fn table(section: &Section<'_>) -> Result<TableConfig, ConfigError> {
    let templates = |value: &DeValue<'_>| strings(value, "{id}");
    Ok(TableConfig {
        table: section.required("table", word)?,
        namespace: section.required("namespace", |text| value::namespace(&word(text)?))?,
        keys: section.get("keys", templates)?.unwrap_or_default(),
        tags: section.get("tags", templates)?.unwrap_or_default(),
    })
}

#[cfg(feature = "postgres")]
fn open(
    section: &Section<'_>,
    servers: Servers,
    tables: Vec<(&Section<'_>, TableConfig)>,
    earlier: &Sources,
) -> Result<SourceConfig, ConfigError> {
    let parsed = tables.iter().map(|(section, TableConfig { table, namespace, keys, tags })| {
        Table::new(table, namespace, keys, tags).map_err(|error| section.reject(error.to_string()))
    });
    let (parsed, mut unresolved) = (parsed.collect::<Result<Vec<_>, _>>()?, None);
    let primary = |_: &str| servers.url.open(&mut unresolved, |it| Source::new(it, parsed.clone()));
    let mode = if servers.mode == "log" { Mode::Log } else { Mode::Notify };
    let mut source = section.required("url", primary)?.mode(mode);
    section.get("standbys", |_| {
        (1..).zip(&servers.standbys).try_for_each(|(number, standby)| {
            let added = standby.open(&mut unresolved, |it| source.clone().standby(it));
            source = added.map_err(|problem| format!("URL number {number}: {problem}"))?;
            Ok(())
        })
    })?;
    if let Some(first) = earlier.iter().find(|it| it.value.source.name() == source.name()) {
        let problem = format!("the source at {} has the same database: merge them", first.origin);
        return Err(section.reject(problem));
    }
    let tables = tables.into_iter().map(|(_, table)| table).collect();
    Ok(SourceConfig { servers, tables, source, unresolved })
}

#[cfg(not(feature = "postgres"))]
fn open(
    section: &Section<'_>,
    _: Servers,
    _: Vec<(&Section<'_>, TableConfig)>,
    _: &Sources,
) -> Result<SourceConfig, ConfigError> {
    Err(section.reject(NOT_BUILT))
}

/// Describes the values that are valid, but with which the source would probably remove nothing.
pub(crate) fn warnings(Sourced { value, origin }: &Sourced<SourceConfig>) -> Vec<String> {
    let mut warnings = Vec::new();
    for TableConfig { namespace, keys, tags, .. } in &value.tables {
        let patterns = keys.iter().chain(tags).filter(|template| template.ends_with('*'));
        let list = Some(namespace).filter(|name| name.contains([',', ';', '|', '*']));
        warnings.extend(patterns.chain(list).map(|text| {
            format!(
                "{origin}: {} is not read as a list or pattern; use a tag for several entries, and \
                 a [[source.table]] for each namespace",
                excerpt(text)
            )
        }));
        warnings.extend(keys.iter().chain(tags).filter_map(|template| {
            Some(format!("{origin}: {} {}", excerpt(template), template_mistake(template)?))
        }));
    }
    let mut urls = value.servers.standbys.iter().chain([&value.servers.url]);
    if urls.any(|it| matches!(it, Location::Url(url) if url.expose().contains("${"))) {
        warnings.push(format!(
            "{origin}: a variable within a URL is not replaced; put the whole URL in one, or use \
             PGPASSWORD or `password_file`"
        ));
    }
    warnings
}

/// Recognises the placeholders of other languages, and text that is hard to see.
fn template_mistake(template: &str) -> Option<&'static str> {
    let has = |parts: &[&str]| parts.iter().any(|part| template.contains(part));
    // Literal braces around a field, as in a Redis hash tag, are deliberate.
    let has_field = template.replace("{{", "").contains('{');
    let is_hidden = |it: char| it.is_control() || matches!(it, '\u{a0}' | '\u{200b}' | '\u{feff}');
    if template.trim() != template || template.contains(is_hidden) {
        Some("has a space at one end or an invisible character, which is kept; remove it")
    } else if has(&["${", "%{"]) || template.starts_with("#{") || has(&[":#{"]) {
        Some("keeps the sign before the brace; write a column as {id}")
    } else if !has_field && (has(&["{{", "$", "%s", "%d", "%(", "<"]) || template.starts_with(':'))
    {
        Some("has no column, so it is the same for every row; write a column as {id}")
    } else {
        None
    }
}

/// Turns the problems of variables into warnings, for a check outside the agent's environment.
pub(super) fn excuse_variables(sources: &mut Sources) -> impl Iterator<Item = String> {
    sources
        .iter_mut()
        .filter_map(|it| Some(format!("{}: {}", it.origin, it.value.unresolved.take()?)))
}

/// Checks that each source has its variables and its password file.
#[cfg(feature = "postgres")]
pub(crate) fn check_password_files(sources: &Sources) -> Result<(), ConfigError> {
    sources.iter().try_for_each(|Sourced { value, origin }| {
        let file = || value.source.check_password_file().err().map(|it| it.to_string());
        let Some(problem) = value.unresolved.clone().or_else(file) else { return Ok(()) };
        Err(ConfigError::BadValue { origin: origin.clone(), problem })
    })
}

/// Renders the tables as TOML, with comments in place of secrets.
pub(super) fn print(sources: &Sources, origins: bool) -> String {
    let mut lines = Vec::new();
    for Sourced { value: SourceConfig { servers, tables, .. }, origin } in sources {
        let origin = if origins { format!(" # {origin}") } else { String::new() };
        let Servers { url, mode, standbys } = servers;
        let url = match url {
            Location::Url(url) => url_line("url", url),
            Location::Variable(_) => format!("url = \"{url}\""),
        };
        let standbys = match standbys.iter().map(Location::public).collect::<Option<Vec<_>>>() {
            Some(urls) => format!("standbys = {}", toml::Value::from(urls)),
            None => {
                let hosts = Vec::from_iter(standbys.iter().map(Location::to_string)).join(", ");
                format!("# standbys: {hosts}, the rest is not shown")
            }
        };
        lines.push(format!("\n[[{SOURCE}]]{origin}\n{url}\nmode = \"{mode}\"\n{standbys}\n"));
        lines.extend(tables.iter().map(|TableConfig { table, namespace, keys, tags }| {
            let [table, namespace] = [table, namespace].map(quoted);
            let [keys, tags] = [keys, tags].map(|it| toml::Value::from(it.clone()));
            format!(
                "\n[[{SOURCE}.table]]\ntable = {table}\nnamespace = {namespace}\nkeys = {keys}\n\
                 tags = {tags}\n"
            )
        }));
    }
    lines.concat()
}
