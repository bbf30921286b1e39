//! Reads a TOML file into a [`Layer`], recording the line number of each value.
//!
//! All settings are at the top level, because a file configures exactly one agent. The tables
//! `[resp-databases.N]` are another way to write one of them, and sinks and sources have a table
//! each.

use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use weft::file::read_text;
use weft::text::{excerpt, list};

use super::error::ConfigError;
use super::layer::{Layer, Raw};
use super::path::expand_home;
use super::resp::STRONG_DATABASES;
use super::schema::{Setting, SettingSource, Shape};
use super::{removed, settings, sink, source, suggest};

/// Size limit of a configuration file. Real ones are far smaller, so a larger file is a mistake.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The table that holds a table with a `mode` for each Redis database.
const DATABASE_TABLES: &str = "resp-databases";

/// Reads and parses the file at `path`.
pub(super) fn read(path: &Path) -> Result<Layer, ConfigError> {
    let unreadable =
        |path: &Path, reason| ConfigError::Unreadable { path: path.display().to_string(), reason };
    let path = expand_home(path).map_err(|reason| unreadable(path, reason))?;
    let text =
        read_text(&path, FILE_BYTES_MAX).map_err(|error| unreadable(&path, error.to_string()))?;
    parse(&path.display().to_string(), &text)
}

/// Parses `text` as the contents of the file at `path`, and checks the type of each value.
pub(super) fn parse(path: &str, text: &str) -> Result<Layer, ConfigError> {
    let table = DeTable::parse(text).map_err(|error| ConfigError::Syntax {
        path: path.to_owned(),
        line: line_of(text, error.span().map_or(0, |span| span.start)),
        reason: error.message().replace('\n', ", "),
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    // The table is sorted by key. Restore file order, so that the topmost error is reported.
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut layer = Layer::default();
    let locate = |at| SettingSource::File { path: path.to_owned(), line: line_of(text, at) };
    for (key, value) in entries {
        let line = line_of(text, key.span().start);
        if key.get_ref() == sink::SINK {
            layer.sinks = sink::parse_tables(value.get_ref(), key.span().start, &locate)?;
            layer.warnings.extend(layer.sinks.iter().flat_map(sink::warnings));
            continue;
        }
        if key.get_ref() == source::SOURCE {
            layer.sources = source::parse_tables(value.get_ref(), key.span().start, &locate)?;
            layer.warnings.extend(layer.sources.iter().flat_map(source::warnings));
            continue;
        }
        let path = path.to_owned();
        if key.get_ref() == DATABASE_TABLES {
            let origin = SettingSource::File { path, line };
            let strong = match strong_databases(value.get_ref()) {
                Some(strong) if !table.get_ref().contains_key(STRONG_DATABASES.key) => strong,
                _ => {
                    let problem = format!(
                        "give each table [{DATABASE_TABLES}.N] only the key mode = \"strong\" or \
                         \"replicated\", or set {STRONG_DATABASES} instead of the tables"
                    );
                    return Err(ConfigError::BadValue { origin, problem });
                }
            };
            layer.set(STRONG_DATABASES, Raw::List(strong), origin);
            continue;
        }
        let origin = SettingSource::File { path: path.clone(), line };
        removed::check_key(key.get_ref(), &origin)?;
        let Some(setting) = settings::from_key(key.get_ref()) else {
            let key = key.get_ref().to_string();
            let hint = suggest::hint(&key);
            return Err(ConfigError::UnknownKey { path, line, key, hint });
        };
        let raw = to_raw(setting, value, &origin)?;
        if let (DeValue::Array(_), Raw::List(items)) = (value.get_ref(), &raw)
            && !matches!(setting, settings::SCOPE | settings::SEED)
            && let Some(item) = items.iter().find(|item| item.contains(','))
        {
            layer.warnings.push(format!(
                "{origin}: {} is one item, because array elements are not split at commas; \
                 for several items, write [\"a\", \"b\"]",
                excerpt(item)
            ));
        }
        if let (DeValue::String(_), Raw::List(items)) = (value.get_ref(), &raw) {
            layer.check_split(items, &origin);
        }
        layer.set(setting, raw, origin);
    }
    Ok(layer)
}

/// Returns the names of the tables whose mode is strong, or `None` if a table is malformed.
fn strong_databases(tables: &DeValue<'_>) -> Option<Vec<String>> {
    let mut strong = Vec::new();
    for (number, table) in tables.as_table()? {
        let table = table.get_ref().as_table().filter(|table| table.len() == 1)?;
        match table.get("mode")?.get_ref().as_str()? {
            "strong" => strong.push(number.get_ref().to_string()),
            "replicated" => {}
            _ => return None,
        }
    }
    Some(strong)
}

/// Converts a TOML value, checking that its type matches the shape of `setting`.
fn to_raw(
    setting: Setting,
    value: &Spanned<DeValue<'_>>,
    origin: &SettingSource,
) -> Result<Raw, ConfigError> {
    let wrong_type = |wants, found: &DeValue<'_>| ConfigError::WrongType {
        origin: origin.clone(),
        setting,
        wants,
        found: describe_type(found),
    };
    let value = value.get_ref();
    match (setting.shape, value) {
        (Shape::Text | Shape::Fraction, DeValue::String(text)) => Ok(Raw::Text(text.to_string())),
        (Shape::Number | Shape::Fraction, DeValue::Integer(number)) => {
            Ok(Raw::Text(number.to_string()))
        }
        (Shape::Text, DeValue::Integer(number)) if settings::takes_number(setting) => {
            Ok(Raw::Text(number.to_string()))
        }
        (Shape::List, DeValue::Integer(number)) if settings::takes_number(setting) => {
            Ok(Raw::List(vec![number.to_string()]))
        }
        (Shape::Fraction, DeValue::Float(number)) => Ok(Raw::Text(number.to_string())),
        (Shape::Switch, DeValue::Boolean(on)) => Ok(Raw::Switch(*on)),
        (Shape::List, DeValue::String(text)) => Ok(Raw::List(list::split(text))),
        (Shape::List, DeValue::Array(items)) => {
            let strings = items.iter().map(|item| match item.get_ref() {
                DeValue::String(text) => Ok(text.to_string()),
                DeValue::Integer(number) if settings::takes_number(setting) => {
                    Ok(number.to_string())
                }
                other => Err(wrong_type("an array of strings only", other)),
            });
            Ok(Raw::List(strings.collect::<Result<_, _>>()?))
        }
        (Shape::Text, found) => Err(wrong_type("a string", found)),
        (Shape::Number, found) => Err(wrong_type("an integer", found)),
        (Shape::Fraction, found) => Err(wrong_type("a number", found)),
        (Shape::Switch, found) => Err(wrong_type("true or false", found)),
        (Shape::List, found) => Err(wrong_type("an array of strings", found)),
    }
}

fn describe_type(value: &DeValue<'_>) -> String {
    let kind = value.type_str();
    let article = if kind.starts_with(['a', 'i']) { "an" } else { "a" };
    format!("{article} {kind}")
}

/// Returns the 1-based line number of the byte at `offset`.
fn line_of(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}
