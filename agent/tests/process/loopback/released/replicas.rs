//! The plain, causal and region-limited snapshots of each release open with their full contents.

use serde_json::{Value, json};

use super::{copy_of, recorded, restore, run_in, unpack};
use crate::agents::Agent;
use crate::loopback::causal::get;
use crate::support::{loopback_agent, wait_for_agreement};

const NAMESPACES: &str = "carts,notes causal,baskets resolver=union codec=json,\
                          orders region=eu region=uk,drafts causal region=eu region=uk";

/// Returns a namespace as an object. Binary keys and values are in hexadecimal.
pub(super) fn dump(agent: &Agent, namespace: &str) -> Value {
    let entry = |line| {
        let row: Value = serde_json::from_str(line).expect("JSON");
        let text =
            |name, hex| row.get(name).unwrap_or_else(|| &row[hex]).as_str().map(str::to_owned);
        (text("key", "key_hex").expect("a key"), text("value", "value_hex"))
    };
    let lines = agent.get(&format!("/v1/values/dump?namespace={namespace}")).expect("a dump");
    lines.lines().map(entry).collect()
}

#[test]
fn released_snapshots_keep_values_tags_siblings_and_clocks() {
    let copy = copy_of("fc357ba");
    let agent = restore(
        "fc357ba",
        loopback_agent("a").with("--replicated", NAMESPACES),
        &copy.path().join("replicated-dir"),
    );
    let mut carts = json!({
        "ann": "3 apples", "bob": "1 pear", "zoë": "Grüße 東京", "empty": "", "ff00": "00ff0a",
    });
    assert_eq!(dump(&agent, "carts"), carts);
    agent.request("POST", "/v1/values/delete", r#"{"namespace":"carts","tag":"staff"}"#).unwrap();
    carts.as_object_mut().unwrap().remove("bob");
    assert_eq!(dump(&agent, "carts"), carts);
    assert_eq!(dump(&agent, "orders"), json!({"1": "from eu", "2": "from uk"}));
    assert_eq!(dump(&agent, "notes"), json!({"ann": "jam", "bob": "second"}));

    let ann =
        |namespace| get(&agent, &format!("/v1/values/siblings?namespace={namespace}&key=ann"));
    assert_eq!(ann("notes")["clock"], recorded("fc357ba")["notes_clock"]);
    assert_eq!(ann("notes")["siblings"], recorded("fc357ba")["notes_siblings"]);
    let values = |namespace| [0, 1].map(|index| ann(namespace)["siblings"][index]["value"].take());
    assert_eq!(values("drafts"), ["cake", "jam"]);
    assert_eq!(values("baskets"), [r#"["cake"]"#, r#"["jam"]"#]);
}

#[test]
fn released_snapshots_keep_appended_changes_and_receipts() {
    let (copy, recorded, large) = (copy_of("03dc0ac"), recorded("03dc0ac"), ".".repeat(70_000));
    for (name, carts) in [
        ("stopped", json!({"alone": "first", "ann": "3 apples", "bob": "1 pear", "large": large})),
        ("appended", json!({"alone": "first", "ann": "4 apples", "added": "new", "large": large})),
    ] {
        let spec = loopback_agent("a").with("--replicated", "carts,notes causal");
        let agent = restore("03dc0ac", spec, &unpack(&copy, name));
        assert_eq!(dump(&agent, "carts"), carts, "{name}");
        assert_eq!(dump(&agent, "notes"), json!({"ann": "jam", "bob": "stays"}), "{name}");

        let note = |key| get(&agent, &format!("/v1/values/siblings?namespace=notes&key={key}"));
        assert_eq!(note("ann")["clock"], recorded["notes_clock"], "{name}");
        assert_eq!(note("ann")["siblings"], recorded["notes_siblings"], "{name}");
        // The other sibling expired before the release.
        assert_eq!(note("bob")["siblings"].as_array().unwrap().len(), 1, "{name}");
    }
}

#[test]
fn released_snapshot_with_pruned_writers_keeps_its_values() {
    let copy = copy_of("snapshots");
    run_in(&copy, "mv", &["pruned.held", "carts.held"]);
    let spec = loopback_agent("a").with("--cluster", "simulated").with("--replicated", "carts");
    let agents = [Agent::start(spec.with("--replicated-dir", copy.path().display()))];
    wait_for_agreement(&agents);
    assert_eq!(dump(&agents[0], "carts"), json!({"kept": "apples", "latest": "apples"}));
}
