//! Renders settings as TOML that can be loaded again.

use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::schema::{Setting, SettingSource, Sourced};
use super::secret::SecretConfig;
use super::url::SecretUrl;

/// Column of the comment that gives a value's origin. A longer line pushes the comment right.
const ORIGIN_COLUMN: usize = 40;

/// The printed form of a setting's value.
pub(super) type Entry = Sourced<Printed>;

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Printed {
    /// A TOML value.
    Value(String),
    /// A comment in place of a value that is unset, secret or determined at startup.
    Comment(&'static str),
    /// A comment with only the hosts of a URL. Its secrets still count in comparisons.
    Redacted(SecretUrl),
}

/// Renders one setting per line, optionally followed by the origin of its value.
pub(super) fn render(entries: impl Iterator<Item = (Setting, Entry)>, origins: bool) -> String {
    let mut out = String::new();
    for (setting, Sourced { value, origin }) in entries {
        let line = match value {
            Printed::Value(value) => format!("{setting} = {value}"),
            Printed::Comment(comment) => format!("# {setting}: {comment}"),
            Printed::Redacted(url) => format!("# {setting}: {url}, the rest is not shown"),
        };
        let written = if origins {
            writeln!(out, "{line:<ORIGIN_COLUMN$} # {origin}")
        } else {
            writeln!(out, "{line}")
        };
        written.expect("invariant: writing to a String cannot fail");
    }
    out
}

/// Prints a boolean or an integer.
pub(super) fn literal(field: &Sourced<impl Display>) -> Entry {
    entry(Printed::Value(field.value.to_string()), &field.origin)
}

/// Prints a string.
pub(super) fn text(field: &Sourced<impl Display>) -> Entry {
    entry(Printed::Value(quoted(&field.value)), &field.origin)
}

/// Prints a string, or the comment `unset` if there is no value.
pub(super) fn optional(field: &Sourced<Option<impl Display>>, unset: &'static str) -> Entry {
    let value = field.value.as_ref().map(quoted);
    entry(value.map_or(Printed::Comment(unset), Printed::Value), &field.origin)
}

/// Prints a path, if there is one.
pub(super) fn path(field: &Sourced<Option<PathBuf>>) -> Entry {
    optional(&field.map(|path| path.as_deref().map(Path::display)), "none")
}

/// Prints a duration.
pub(super) fn duration(field: &Sourced<Duration>) -> Entry {
    text(&field.map(|&time| weft::text::duration::format(time)))
}

/// Formats a duration in whole milliseconds.
pub(super) fn millis(duration: &Duration) -> String {
    format!("{}ms", duration.as_millis())
}

/// Prints an array of strings.
pub(super) fn list(field: &Sourced<Vec<String>>) -> Entry {
    let items: Vec<String> = field.value.iter().map(quoted).collect();
    entry(Printed::Value(format!("[{}]", items.join(", "))), &field.origin)
}

/// Prints a URL, unless it may contain a secret.
pub(super) fn url(field: &Sourced<Option<SecretUrl>>) -> Entry {
    let value = match &field.value {
        Some(url) => {
            url.public().map(quoted).map_or_else(|| Printed::Redacted(url.clone()), Printed::Value)
        }
        None => Printed::Comment("off"),
    };
    entry(value, &field.origin)
}

/// Formats the line of a URL in a table, as a comment if it may contain a secret.
pub(super) fn url_line(key: &str, url: &SecretUrl) -> String {
    match url.public() {
        Some(url) => format!("{key} = {}", quoted(url)),
        None => format!("# {key}: {url}, the rest is not shown"),
    }
}

/// Prints whether a secret is set, and never the secret itself.
pub(super) fn secret(field: &Sourced<SecretConfig>) -> Entry {
    let comment = match &field.value {
        SecretConfig::Inline(_) => "set, not shown",
        SecretConfig::File(_) => "read from a file",
        SecretConfig::None => "none",
    };
    entry(Printed::Comment(comment), &field.origin)
}

/// Prints the path of the file that contains a secret.
pub(super) fn secret_file(field: &Sourced<SecretConfig>) -> Entry {
    let value = match &field.value {
        SecretConfig::File(path) => Printed::Value(quoted(path.display())),
        _ => Printed::Comment("none"),
    };
    entry(value, &field.origin)
}

fn entry(value: Printed, origin: &SettingSource) -> Entry {
    Sourced { value, origin: origin.clone() }
}

/// Formats a TOML string.
pub(super) fn quoted(value: impl Display) -> String {
    toml::Value::String(value.to_string()).to_string()
}
