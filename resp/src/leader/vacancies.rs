//! Tracks whether an agent has left without being replaced.
//!
//! Even one that left gracefully may have restarted from its snapshot behind a broken link, and may
//! extend keys that expire here, or edit elements that change here.

use std::time::Duration;

use super::missing::MAJORITY_WAIT;

/// How long the writes of a returning agent may take to arrive.
const RETURN_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Vacancies {
    /// The number of other agents to expect, and when all were last present.
    full: (usize, Duration),
    open_until: Duration,
}

impl Vacancies {
    /// Takes in the number of other agents, and returns whether one may be running apart.
    pub(crate) fn update(&mut self, present: usize, now: Duration) -> bool {
        if present >= self.full.0 || now >= self.full.1 + MAJORITY_WAIT {
            self.full = (present, now);
        } else {
            self.open_until = now + RETURN_WAIT;
        }
        now < self.open_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vacancy_ends_soon_after_a_return_or_after_an_hour() {
        let mut vacancies = Vacancies::default();
        let steps = [(2, 0), (1, 1), (2, 2), (2, 7), (1, 3_000), (1, 3_607)];
        let open = steps.map(|(present, at)| vacancies.update(present, Duration::from_secs(at)));
        assert_eq!(open, [false, true, true, false, true, false]);
    }
}
