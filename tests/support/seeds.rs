//! The seeds of sweeps: tests that check one property for a range of random seeds.
//!
//! | `TEST_SEEDS` | A sweep runs |
//! | --- | --- |
//! | Unset or empty | Its fixed seeds, or a few of them if it is long |
//! | `all` | Its fixed seeds |
//! | A range, such as `17..18` | That range, without its end |
//!
//! The variable has no `WEFT_` prefix, because agents would warn about it.

use std::ops::Range;

const VARIABLE: &str = "TEST_SEEDS";

/// Returns the seeds of a sweep that is quick enough to always run in full.
///
/// # Panics
///
/// Panics if `TEST_SEEDS` is invalid.
pub fn sweep(fixed: Range<u64>) -> Range<u64> {
    long_sweep(fixed.clone(), fixed)
}

/// Returns the seeds of a sweep that runs only `few` of its `fixed` seeds by default.
///
/// Assert that rare cases were covered only if the result equals `fixed`.
///
/// # Panics
///
/// Panics if `TEST_SEEDS` is invalid.
pub fn long_sweep(few: Range<u64>, fixed: Range<u64>) -> Range<u64> {
    let setting = std::env::var_os(VARIABLE).unwrap_or_default();
    select(&setting.to_string_lossy(), few, fixed).unwrap_or_else(|| {
        panic!("invalid {VARIABLE} {setting:?}: use `all`, or a range such as 17..18 for seed 17")
    })
}

fn select(setting: &str, few: Range<u64>, fixed: Range<u64>) -> Option<Range<u64>> {
    match setting.trim() {
        "" => Some(few),
        "all" => Some(fixed),
        range => {
            let (start, end) = range.split_once("..")?;
            Some(start.parse().ok()?..end.parse().ok()?).filter(|seeds| !seeds.is_empty())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::select;

    #[test]
    fn setting_selects_few_fixed_or_given_seeds() {
        for (setting, seeds) in
            [("", 0..2), ("all", 0..30), ("17..18", 17..18), (" 5..99\r", 5..99)]
        {
            assert_eq!(select(setting, 0..2, 0..30), Some(seeds), "{setting:?}");
        }
    }

    #[test]
    fn setting_that_selects_no_seed_is_rejected() {
        for setting in ["17", "5..5", "9..3", "..3", "1..=3", "-1..3", "every"] {
            assert_eq!(select(setting, 0..2, 0..30), None, "{setting:?}");
        }
    }
}
