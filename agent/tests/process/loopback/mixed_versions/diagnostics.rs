//! The fleet view, `weft doctor`, canaries and traces, from an agent of each version.

use serde_json::json;
use weft_test_support::wait_until;

use super::{pair, post};
use crate::diagnosis::Diagnosis;
use crate::loopback::fleet::wait_for_fleet;
use crate::loopback::trace;
use crate::support::{NAMESPACE, TIMEOUT};

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn diagnostics_of_each_version_cover_the_other() {
    for (agent, other) in pair(&[]).iter().zip(["old", "new"]) {
        wait_for_fleet(agent, "both agents report", |fleet| {
            [0, 1].map(|index| &fleet["peers"][index]["report"]) == ["ok", "ok"]
        });
        let diagnosis = Diagnosis::wait_for(agent, "version_skew");
        diagnosis.assert_finds("version_skew", "warning", &[&format!("{other} runs")]);
        wait_until("each agent acknowledges the other's canary", TIMEOUT, || {
            let rows = &post(agent, "/v1/fleet/canary", &json!({}))["rows"];
            rows[0]["round_trip_us"]["old"].is_u64() && rows[1]["round_trip_us"]["new"].is_u64()
        });
    }
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn trace_of_each_version_covers_the_other() {
    let agents = pair(&[]);
    trace::install(&agents[0], b"ann", 2);
    agents[1].invalidate(NAMESPACE, &["ann"]).expect("publish the record");
    for agent in &agents {
        let is_complete = |text: &str| text.contains("publish") && text.contains("apply");
        let text = trace::trace_until(agent, &[b"ann"], is_complete);
        let states = text.lines().take(2).filter_map(|line| line.split_whitespace().nth(1));
        assert_eq!(Vec::from_iter(states), ["no_cache"; 2], "{text}");
    }
}
