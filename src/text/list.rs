//! Comma-separated lists, as given in flags, environment variables and configuration values.
//!
//! Items are trimmed and empty ones are dropped. `\,` is a comma within an item; any other
//! backslash is an ordinary character.

use std::ffi::OsString;

use super::trim;

/// Splits one value into its items.
#[must_use]
pub fn split(text: &str) -> Vec<String> {
    let mut items = Vec::new();
    let mut start = 0;
    let separators = text.match_indices(',').map(|(at, _)| at);
    for end in separators.filter(|&at| !text[..at].ends_with('\\')).chain([text.len()]) {
        let item = trim(&text[start..end]);
        if !item.is_empty() {
            items.push(item.replace("\\,", ","));
        }
        start = end + 1;
    }
    items
}

/// Splits every occurrence of a repeatable flag.
///
/// # Errors
///
/// Fails if an occurrence has no items. It usually comes from an unset shell variable, and treating
/// it as an absent flag would silently lift a restriction.
pub fn split_all(values: &[impl AsRef<str>]) -> Result<Vec<String>, EmptyList> {
    let mut items = Vec::new();
    for value in values {
        let more = split(value.as_ref());
        if more.is_empty() {
            return Err(EmptyList);
        }
        items.extend(more);
    }
    Ok(items)
}

/// The error returned when a list-valued flag is given without any item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the list is empty: give one or more comma-separated values")]
pub struct EmptyList;

/// Rewrites the values of the given long `flags` as plain `a,b,c`.
///
/// This gives the syntax of [`split`] to lists of numbers or keywords, whose items the argument
/// parser converts itself.
pub fn normalize_flags(args: impl IntoIterator<Item = OsString>, flags: &[&str]) -> Vec<OsString> {
    let mut follows_flag = false;
    let normalize = |arg: OsString| {
        let text = arg.to_str().unwrap_or_default();
        let is_value = std::mem::replace(&mut follows_flag, flags.contains(&text));
        match text.split_once('=') {
            Some((flag, value)) if flags.contains(&flag) => {
                format!("{flag}={}", split(value).join(",")).into()
            }
            _ if is_value => split(text).join(",").into(),
            _ => arg,
        }
    };
    args.into_iter().map(normalize).collect()
}
