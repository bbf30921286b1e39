//! The `[[source]]` tables of a configuration file: their keys, values and printed form.

use toml::de::DeValue;
use weft::status::sources::TABLES_MAX;
use weft::text::excerpt;
#[cfg(feature = "postgres")]
use weft_store::source::{Source, Table};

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
    keys: &["url", "table"],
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
    url: SecretUrl,
    tables: Vec<TableConfig>,
    #[cfg(feature = "postgres")]
    pub(crate) source: Source,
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
        let url = section.required("url", |text| {
            SecretUrl::new(text).map_err(|_| "expected postgres://USER@HOST/DATABASE".to_owned())
        })?;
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
        let value = open(&section, url, tables, &sources)?;
        sources.push(Sourced { value, origin: section.origin });
    }
    Ok(sources)
}

fn table(section: &Section<'_>) -> Result<TableConfig, ConfigError> {
    let templates = |value: &DeValue<'_>| {
        let items = value.as_array().and_then(|items| {
            items.iter().map(|item| Some(item.get_ref().as_str()?.to_owned())).collect()
        });
        items.ok_or_else(|| r#"expected an array of strings, such as ["{id}"]"#.to_owned())
    };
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
    url: SecretUrl,
    tables: Vec<(&Section<'_>, TableConfig)>,
    earlier: &Sources,
) -> Result<SourceConfig, ConfigError> {
    let parsed = tables.iter().map(|(section, TableConfig { table, namespace, keys, tags })| {
        Table::new(table, namespace, keys, tags).map_err(|error| section.reject(error.to_string()))
    });
    let parsed = parsed.collect::<Result<_, _>>()?;
    let source = section
        .required("url", |_| Source::new(url.expose(), parsed).map_err(|it| it.to_string()))?;
    if let Some(first) = earlier.iter().find(|it| it.value.source.name() == source.name()) {
        let problem = format!("the source at {} has the same database: merge them", first.origin);
        return Err(section.reject(problem));
    }
    Ok(SourceConfig { url, tables: tables.into_iter().map(|(_, table)| table).collect(), source })
}

#[cfg(not(feature = "postgres"))]
fn open(
    section: &Section<'_>,
    _: SecretUrl,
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
    }
    warnings
}

#[cfg(feature = "postgres")]
pub(crate) fn check_password_files(sources: &Sources) -> Result<(), ConfigError> {
    sources.iter().try_for_each(|Sourced { value, origin }| {
        let result = value.source.check_password_file();
        result
            .map_err(|it| ConfigError::BadValue { origin: origin.clone(), problem: it.to_string() })
    })
}

/// Renders the tables as TOML, with comments in place of secrets.
pub(super) fn print(sources: &Sources, origins: bool) -> String {
    let mut lines = Vec::new();
    for Sourced { value: SourceConfig { url, tables, .. }, origin } in sources {
        let origin = if origins { format!(" # {origin}") } else { String::new() };
        lines.push(format!("\n[[{SOURCE}]]{origin}\n{}\n", url_line("url", url)));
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
