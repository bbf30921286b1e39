//! Turns refusals that keep recurring into findings.
//!
//! This covers refusals without a state of their own to report, including kinds that are added later.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::{Finding, Severity, code};

/// A refusal is reported once it has lasted this long, which exceeds an election or a handover.
pub const LASTING: Duration = Duration::from_secs(5);
/// A pause of this length ends a series. It allows for callers that each wait out a timeout.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const SERIES_LEN_MIN: u32 = 3;
/// The number of subjects that are tracked at a time, which is all that a summary can list.
const SUBJECTS_MAX: usize = 64;

/// The current series of refusals, by subject.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<String, Series>>);

#[derive(Debug)]
struct Series {
    first_at: Instant,
    last_at: Instant,
    len: u32,
    error: String,
}

impl Refusals {
    pub(crate) fn note(&self, now: Instant, subject: &str, error: String) {
        let mut all = self.current(now);
        if let Some(series) = all.get_mut(subject) {
            (series.last_at, series.len, series.error) = (now, series.len.saturating_add(1), error);
        } else if all.len() < SUBJECTS_MAX {
            all.insert(subject.to_owned(), Series { first_at: now, last_at: now, len: 1, error });
        }
    }

    /// These are warnings, because other requests may succeed, and one caller can be the cause.
    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let lasts = |it: &Series| it.len >= SERIES_LEN_MIN && it.last_at >= it.first_at + LASTING;
        let describe = |(subject, series): (&String, &Series)| {
            let text = format!("{subject} keep failing: {}", series.error);
            Finding::from_warning(code::REQUESTS_REFUSED, Severity::Warning, &text)
        };
        self.current(now).iter().filter(|(_, series)| lasts(series)).map(describe).collect()
    }

    fn current(&self, now: Instant) -> MutexGuard<'_, BTreeMap<String, Series>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, series| now < series.last_at + PAUSE_MAX);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_and_lasting_series_is_reported() {
        let start = Instant::now();
        let reported = |refused_at: &[u64], asked_at| {
            let (refusals, at) = (Refusals::default(), |s| start + Duration::from_secs(s));
            refused_at.iter().for_each(|&s| refusals.note(at(s), "calls", "full; wait".to_owned()));
            refusals.findings(at(asked_at)).pop().map(|finding| finding.to_string())
        };
        assert_eq!(reported(&[0, 1, 5], 14).unwrap(), "calls keep failing: full; wait");
        assert_eq!(reported(&[0, 1, 5], 15), None);
        assert_eq!(reported(&[0, 1, 2, 3, 4], 6), None);
        assert_eq!(reported(&[0, 9], 9), None);
        assert_eq!(reported(&[0, 1, 11], 11), None);
    }
}
