//! Checks mutual exclusion and fencing tokens through the guards' public methods alone.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use weft::strong::LockGuard;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Report {
    pub(super) violations: Vec<String>,
    /// The token of each holder, in order.
    pub(super) tokens: Vec<u64>,
    pub(super) calm_grants: usize,
    pub(super) losses: usize,
}

#[derive(Default)]
pub(super) struct Checker {
    guards: RefCell<Vec<Weak<LockGuard>>>,
    report: RefCell<Report>,
}

impl Checker {
    /// Checks a new guard against all others, including those of paused processes. A guard never
    /// regains its lock, so two holds can begin to overlap only at this moment.
    pub(super) fn granted(&self, guard: &Rc<LockGuard>, is_calm: bool) {
        if !guard.is_held() {
            return;
        }
        let (token, mut guards) = (guard.token(), self.guards.borrow_mut());
        if let Some(other) = guards.iter().filter_map(Weak::upgrade).find(|other| other.is_held()) {
            self.fail(format!("two holders, with the tokens {} and {token}", other.token()));
        }
        guards.push(Rc::downgrade(guard));
        let mut report = self.report.borrow_mut();
        if let Some(&last) = report.tokens.last().filter(|&&last| token <= last) {
            report.violations.push(format!("the token did not increase: {last}, then {token}"));
        }
        report.tokens.push(token);
        report.calm_grants += usize::from(is_calm);
    }

    pub(super) fn lost(&self, is_calm: bool) {
        self.report.borrow_mut().losses += 1;
        if is_calm {
            self.fail("a lock was lost without a fault".to_owned());
        }
    }

    pub(super) fn fail(&self, violation: String) {
        self.report.borrow_mut().violations.push(violation);
    }

    pub(super) fn into_report(self) -> Report {
        self.report.into_inner()
    }
}
