//! Finds the name that a typo was meant to be, by edit distance.

/// Maximum edit distance of a suggestion. A more distant name is unlikely to be the intended one.
const EDITS_MAX: usize = 3;

/// Returns the name that is closest to `typed`, if any is close enough to be a likely typo.
pub(super) fn closest<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Comparing lengths first avoids computing the distance for a huge input.
    let similar = names.filter(|name| name.len().abs_diff(typed.len()) <= EDITS_MAX);
    let (distance, name) = similar.map(|name| (strsim::levenshtein(typed, name), name)).min()?;
    (distance <= EDITS_MAX.min(name.len() / 2)).then_some(name)
}
