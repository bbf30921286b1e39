//! The triggers and the roster of sources of each release still work. See `tests/compat`.

use std::collections::BTreeMap;
use std::fs;

use serde_json::Value;
use weft::Mesh;
use weft_store::source::{Source, Table, announce};
use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::harness::{Deployment, Entries, Mode, block_on};
use crate::support::{TIMEOUT, loopback_agent};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat/714bcfd");
const LOG_FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat/b2a8843");
const ROSTER: &str = "sources-v1-2c185e2bd8306cea";

fn fixture(name: &str) -> String {
    fs::read_to_string(format!("{FIXTURES}/{name}")).expect("the fixture exists")
}

fn recorded() -> Value {
    serde_json::from_str(&fixture("recorded.json")).expect("JSON")
}

#[test]
fn released_triggers_invalidate_the_same_keys_and_tags() {
    assert_triggers_work(Mode::Notify, FIXTURES);
}

#[test]
fn released_log_triggers_invalidate_the_same_keys_and_tags() {
    assert_triggers_work(Mode::Log, LOG_FIXTURES);
}

/// Follows a database that has the triggers in a release's `directory`. Both releases map the same
/// tables in the same way, so they share the schema and the expected records.
fn assert_triggers_work(mode: Mode, directory: &str) {
    let read = |name| fs::read_to_string(format!("{directory}/source/{name}")).expect("a fixture");
    let config = read("source.toml");
    let (_, tables) = config.split_once("\n\n").unwrap();
    let app = Deployment::new_in(mode, &fixture("source/schema.sql"), &[tables.to_owned()]);
    // Only the barriers keep the triggers of this version.
    for table in ["users", "\"Accounts\""] {
        let function = app.database.trigger(table);
        app.database.admin(&format!("DROP FUNCTION weft_source.{function} CASCADE"));
    }
    app.database.psql(&read("triggers.sql")).succeeds();
    app.config.check().succeeds();

    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&follower);
    for (sql, records) in recorded()["source_records"].as_object().unwrap() {
        let records = records.as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        let names = Vec::from_iter(records.map(|it| it.replace("key ", "").replace("tag ", "#")));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        app.invalidates(&cache, &names, || app.database.write(sql));
    }
}

/// Returns the metadata of a follower of `source.toml`, without connecting to its database.
fn announcements() -> BTreeMap<String, String> {
    let config: toml::Table = fixture("source/source.toml").parse().expect("TOML");
    let source = &serde_json::json!(config)["source"][0];
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let texts = |list: &Value| Vec::from_iter(list.as_array().into_iter().flatten().map(text));
    let tables = source["table"].as_array().expect("tables").iter().map(|it| {
        let (keys, tags) = (texts(&it["keys"]), texts(&it["tags"]));
        Table::new(&text(&it["table"]), &text(&it["namespace"]), &keys, &tags).expect("a table")
    });
    let source = Source::new(&text(&source["url"]), tables.collect()).expect("a source");
    let builder = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into());
    let mesh = block_on(announce([source].iter(), builder).start()).expect("start the mesh");
    block_on(mesh.refresh());
    let mut facts = mesh.members().remove(0).facts;
    facts.retain(|key, _| key.starts_with("weft.source."));
    facts
}

#[test]
fn released_roster_expects_the_tables_that_a_follower_announces() {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(format!("{FIXTURES}/source/{ROSTER}"), directory.path().join(ROSTER)).unwrap();
    let spec = loopback_agent("keeper").with("--cluster", "shop");
    let keeper = Agent::start(spec.with("--replicated-dir", directory.path().display()));
    let mut repeated = BTreeMap::<String, String>::new();
    wait_until("the agent repeats the three tables", TIMEOUT, || {
        repeated = serde_json::from_value(keeper.members().unwrap()[0]["facts"].take()).unwrap();
        repeated.retain(|key, _| key.starts_with("weft.source."));
        repeated.len() == 3
    });

    let name = recorded()["source_name"].take();
    let stamp = name.as_str().unwrap().strip_prefix("source-").unwrap();
    for (key, value) in announcements() {
        // The state and the stamp precede the hash of the mapping and the label.
        let table = value.splitn(3, ' ').last().unwrap();
        let expected = format!("expected {stamp} {table}");
        assert_eq!(repeated.remove(&format!("{key}.seen")), Some(expected));
    }
    let [retired] = &Vec::from_iter(repeated.values())[..] else { panic!("{repeated:?}") };
    assert!(retired.starts_with("retired ") && retired.contains("public.orders"), "{retired}");
}
