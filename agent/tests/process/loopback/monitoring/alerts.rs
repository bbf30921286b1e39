//! Checks of the alerting rules, their promtool cases and the runbook.

use std::process::Command;

use serde_json::Value;

use super::prometheus::Prometheus;
use super::{ROOT, is_built, items, read, read_yaml, selectors, text};

const RUNBOOK: &str = "docs/operations/runbook.md";

/// Returns the rules of a rule file, or of Prometheus's list of loaded rules.
fn rules(file: &Value) -> impl Iterator<Item = &Value> {
    items(&file["groups"]).flat_map(|group| items(&group["rules"]))
}

/// Returns the selectors in the rules that match no scraped series.
pub(super) fn unexported_selectors(prometheus: &Prometheus) -> Vec<String> {
    let mut unexported = Vec::new();
    for rule in rules(&read_yaml("alerts.yml")) {
        let selectors = selectors(text(&rule["expr"]));
        assert!(!selectors.is_empty(), "{} uses no metric of Weft", rule["alert"]);
        let built = selectors.into_iter().filter(|selector| is_built(selector));
        unexported.extend(built.filter(|one| prometheus.series(one).is_empty()).map(str::to_owned));
    }
    unexported
}

/// Returns the rules whose last evaluation did not succeed.
pub(super) fn failing_rules(prometheus: &Prometheus) -> Vec<String> {
    let loaded = prometheus.api("rules", &[]);
    assert_eq!(rules(&loaded).count(), rules(&read_yaml("alerts.yml")).count());
    rules(&loaded).filter(|rule| rule["health"] != "ok").map(ToString::to_string).collect()
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_files_and_passes_the_cases() {
    for args in [
        "check config --syntax-only prometheus.yml",
        "check rules --lint-fatal alerts.yml",
        "test rules alerts_test.yml",
    ] {
        let mut promtool = Command::new("promtool");
        promtool.args(args.split(' ')).current_dir(format!("{ROOT}/packaging/prometheus"));
        let output = promtool.output().expect("scripts/install-tools.sh installs promtool");
        let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "promtool {args}: {report}");
    }
}

#[test]
fn every_alert_has_a_firing_and_a_quiet_case() {
    let tests = read_yaml("alerts_test.yml");
    let cases = Vec::from_iter(items(&tests["tests"]).flat_map(|t| items(&t["alert_rule_test"])));
    for rule in rules(&read_yaml("alerts.yml")) {
        let name = &rule["alert"];
        for fires in [true, false] {
            let is_case = |case: &&Value| {
                case["alertname"] == *name && items(&case["exp_alerts"]).next().is_some() == fires
            };
            assert!(cases.iter().any(is_case), "{name} has no case with firing = {fires}");
        }
    }
}

#[test]
fn every_alert_has_a_severity_and_a_runbook_entry() {
    let (file, runbook) = (read_yaml("alerts.yml"), read(RUNBOOK));
    let entries = runbook.split("\n### ").skip(1).filter_map(|entry| entry.split_once('\n'));
    let (headings, bodies): (Vec<_>, Vec<_>) = entries.unzip();
    assert!(!headings.is_empty());
    assert_eq!(headings, Vec::from_iter(rules(&file).map(|rule| text(&rule["alert"]))));
    for ((rule, name), body) in rules(&file).zip(headings).zip(bodies) {
        let severity = text(&rule["labels"]["severity"]);
        assert!(["critical", "warning", "info"].contains(&severity), "{name}: {severity}");
        let link = format!("{RUNBOOK}#{}", name.to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], link);
        assert!(body.contains("**Diagnosis:**") && body.contains("**Remedy:**"), "{name}");
    }
}
