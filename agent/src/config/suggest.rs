//! "Did you mean" suggestions for unknown keys.

use super::settings;
use super::sink::SINK;
use super::spelling::closest;

/// Returns the hint that follows "unknown key": the closest key, or all keys if none is close.
/// Secrets are excluded, because a file may not contain them.
pub(super) fn hint(key: &str) -> String {
    // Underscores instead of dashes are the most common typo, and do not count as edits.
    let typed = key.to_ascii_lowercase().replace('_', "-");
    let known = || settings::all().filter(|setting| !setting.is_secret);
    let names = known().map(|setting| setting.key);
    let of_redis = known().map(|it| it.key).find(|key| key.strip_prefix("resp-") == Some(&typed));
    match of_redis.or_else(|| closest(&typed, names.chain([SINK]))) {
        Some(name) => format!("did you mean \"{name}\"?"),
        None => format!(
            "known keys: {}",
            known().map(|setting| setting.key).collect::<Vec<_>>().join(", ")
        ),
    }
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
        assert_eq!(hint("replicated_dir"), "did you mean \"replicated-dir\"?");
        assert_eq!(hint("Bnd"), "did you mean \"bind\"?");
        assert!(hint("quorum").starts_with("known keys: cluster, name,"), "{}", hint("quorum"));
        assert!(!hint("quorum").contains(" key,"), "{}", hint("quorum"));
    }
}
