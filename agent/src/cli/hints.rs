//! Warnings about arguments that are valid, but probably do not mean what the user intended.
//!
//! Keys, prefixes and tags can contain any character, so these cannot be errors.

use weft::text::excerpt;

/// The remedy for a `*` in a prefix.
pub(super) const OMIT_WILDCARD: &str = "a prefix needs no wildcard";
/// The remedy for a `*` in a key, for commands that have `--pattern`.
pub(super) const USE_PATTERN: &str = "use --pattern to match several keys";

/// Returns a warning about the first of `values` that contains `*`. `argument` is its name in the
/// message.
///
/// `?` is not reported, because it is common in keys that are URLs.
pub(super) fn wildcard(
    argument: &str,
    values: impl IntoIterator<Item = impl AsRef<str>>,
    remedy: &str,
) -> Option<String> {
    let value = values.into_iter().find(|value| value.as_ref().contains('*'))?;
    Some(format!("the `*` in {argument} {} is literal; {remedy}", excerpt(value.as_ref())))
}

/// Returns a warning about the first value of `flag` that looks like a comma-separated list.
pub(super) fn comma(
    flag: &str,
    values: impl IntoIterator<Item = impl AsRef<str>>,
    remedy: &str,
) -> Option<String> {
    let value = values.into_iter().find(|value| value.as_ref().contains(','))?;
    Some(format!("{flag} {} is one value, not a list; {remedy}", excerpt(value.as_ref())))
}
