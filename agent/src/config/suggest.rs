//! "Did you mean" suggestions for unknown keys, by edit distance.

use super::settings;

/// Maximum edit distance of a suggestion. A more distant name is unlikely to be the intended one.
const EDITS_MAX: usize = 3;

/// Returns the hint that follows "unknown key": the closest key, or all keys if none is close.
/// Secrets are excluded, because a file may not contain them.
pub(super) fn hint(key: &str) -> String {
    // Underscores instead of dashes are the most common typo, and do not count as edits.
    let typed = key.to_ascii_lowercase().replace('_', "-");
    let known = || settings::all().filter(|setting| !setting.is_secret);
    let names = known().flat_map(|setting| [Some(setting.key), setting.alias]).flatten();
    match closest(&typed, names).and_then(settings::from_key) {
        Some(setting) => format!("did you mean \"{setting}\"?"),
        None => format!(
            "known keys: {}",
            known().map(|setting| setting.key).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// Returns the name that is closest to `typed`, if any is close enough to be a likely typo.
pub(super) fn closest<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    // Comparing lengths first avoids computing the distance for a huge input.
    let similar = names.filter(|name| name.len().abs_diff(typed.len()) <= EDITS_MAX);
    let (distance, name) = similar.map(|name| (strsim::levenshtein(typed, name), name)).min()?;
    (distance <= EDITS_MAX.min(name.len() / 2)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closest_counts_levenshtein_edits() {
        let matches = |typed, name| closest(typed, [name].into_iter()) == Some(name);
        assert!(matches("bind", "bind") && matches("seeds", "seed"));
        assert!(!matches("", "bind"));
        // A transposition is two edits, and a name of four letters allows two.
        assert!(matches("bnid", "bind") && !matches("ibdn", "bind"));
    }

    #[test]
    fn hint_suggests_close_keys_and_otherwise_lists_all() {
        assert_eq!(hint("seeds"), "did you mean \"seed\"?");
        assert_eq!(hint("log_format"), "did you mean \"log-format\"?");
        assert_eq!(hint("held_dir"), "did you mean \"replicated-dir\"?");
        assert_eq!(hint("Bnd"), "did you mean \"bind\"?");
        assert!(hint("quorum").starts_with("known keys: cluster, name,"), "{}", hint("quorum"));
        assert!(!hint("quorum").contains(" key,"), "{}", hint("quorum"));
    }
}
