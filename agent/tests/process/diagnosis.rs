//! Runs `weft doctor` against an agent, and inspects its verdict.

use serde_json::Value;
use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::support::TIMEOUT;

/// The JSON output of one run.
pub(crate) struct Diagnosis(pub(crate) Value);

impl Diagnosis {
    /// Runs the command, and asserts that it exits 1 exactly if a check failed.
    pub(crate) fn of(agent: &Agent) -> Self {
        let output =
            agent.client().args(["doctor", "--output", "json"]).output().expect("run weft");
        let document = serde_json::from_slice(&output.stdout);
        let diagnosis = Self(document.unwrap_or_else(|error| panic!("{error}: {output:?}")));
        let has_failed = diagnosis.checks().any(|check| check["status"] == "failed");
        assert_eq!(output.status.code(), Some(has_failed.into()), "{}", diagnosis.0);
        diagnosis
    }

    /// Repeats the run until `check` has findings, for faults that peers need time to notice.
    pub(crate) fn wait_for(agent: &Agent, check: &str) -> Self {
        let mut diagnosis = Self(Value::Null);
        wait_until(&format!("doctor reports {check}"), TIMEOUT, || {
            diagnosis = Self::of(agent);
            // The first refused packet is only a warning.
            let is_early =
                ["key", "cluster"].contains(&check) && diagnosis.check(check)["status"] != "failed";
            diagnosis.faults().contains(&check) && !is_early
        });
        diagnosis
    }

    pub(crate) fn checks(&self) -> impl Iterator<Item = &Value> {
        self.0["checks"].as_array().expect("a list of checks").iter()
    }

    pub(crate) fn check(&self, name: &str) -> &Value {
        self.checks().find(|check| check["name"] == name).expect("a known check")
    }

    /// Returns the names of the checks that failed or warned.
    pub(crate) fn faults(&self) -> Vec<&str> {
        let is_fault = |check: &&Value| check["status"] == "failed" || check["status"] == "warning";
        self.checks().filter(is_fault).filter_map(|check| check["name"].as_str()).collect()
    }

    /// Asserts a check's status, and that one finding's message and remedy contain all of `words`.
    #[track_caller]
    pub(crate) fn assert_finds(&self, check: &str, status: &str, words: &[&str]) {
        let check = self.check(check);
        let is_match = |finding: &Value| {
            let text = format!("{} {}", finding["message"], finding["remedy"]);
            words.iter().all(|word| text.contains(word))
        };
        let is_found = check["findings"].as_array().expect("a list").iter().any(is_match);
        assert!(check["status"] == status && is_found, "expected {words:?} in {check}\n{}", self.0);
    }
}
