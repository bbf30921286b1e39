//! Tests of the parts of a source that need no server. `agent/tests/source` has the others.

use serde_json::json;

use super::name::TableName;
use super::*;
use crate::follow::election::Invalidation;
use crate::follow::feed::{Change, ChangeKind};

fn table(name: &str, namespace: &str, keys: &[&str], tags: &[&str]) -> Table {
    Table::new(name, namespace, keys, tags).expect("a valid table")
}

fn notifying(tables: Vec<Table>) -> Mapping {
    Mapping::new(tables, Mode::Notify)
}

/// `row` has the values in the alphabetical order of their columns.
fn texts(template: &str, row: &serde_json::Value) -> Vec<String> {
    let mapping = notifying(vec![table("t", "n", &[template], &[])]);
    let changes = mapping.changes(&mapping.triggers[0].name, row.to_string().as_bytes());
    changes.into_iter().map(|it| String::from_utf8(it.text).expect("UTF-8")).collect()
}

#[test]
fn template_gives_each_spelling_once() {
    let cases: [(&str, _, &[&str]); 7] = [
        ("{b}:{a}", json!([i64::MIN, "é"]), &["é:-9223372036854775808"]),
        ("{{{A b}}}-{\"c}\"\"\"}", json!([1, 2]), &["{1}-2"]),
        ("{a}", json!([null]), &["\\N", "None"]),
        ("{a}", json!([true]), &["true", "True"]),
        ("{a}", json!(["\\N"]), &["\\\\N", "\\N"]),
        ("{a}/{b}", json!(["x/y", ":"]), &["x\\/y/:", "x/y/:"]),
        ("lists", json!([]), &["lists"]),
    ];
    for (template, row, expected) in cases {
        assert_eq!(texts(template, &row), expected, "{template}");
    }
}

#[test]
fn template_matches_the_keys_of_rust() {
    for text in ["", "a", "a:b", "\\", "\\N", "\\\\N", "\\:", "日本"] {
        for (template, row, key) in [
            ("{a}", json!([text]), weft::key(text)),
            ("user:{a}", json!([text]), weft::key(("user", text))),
            ("{a}:{b}", json!([text, false]), weft::key((text, false))),
        ] {
            assert!(texts(template, &row).contains(&key.to_string()), "{template}: {key}");
        }
    }
}

#[test]
fn unreadable_notification_flushes_only_the_targets_of_its_table() {
    let mapping = notifying(vec![table("a", "a", &["{id}"], &[]), table("b", "b", &[], &["{id}"])]);
    for payload in ["", "[]", "[1.5]", "[[1]]", "{\"id\":1}", "1"] {
        let flush = Change { target: 1, kind: ChangeKind::All, text: Vec::new() };
        assert_eq!(
            mapping.changes(&mapping.triggers[1].name, payload.as_bytes()),
            [flush],
            "{payload}"
        );
    }
}

#[test]
fn table_names_keep_their_text() {
    for (text, shown) in [
        ("users", "public.users"),
        ("Shop.My Users", r#""Shop"."My Users""#),
        (r#""a.b"."c""d""#, r#""a.b"."c""d""#),
        (r#"a.b"c"#, r#"a."b""c""#),
    ] {
        assert_eq!(TableName::parse(text).expect(text).to_string(), shown);
    }
    for text in ["", "a.", ".a", "a.b.c", "\"a", "\"a\"b", "a\nb", &"x".repeat(64)] {
        assert!(TableName::parse(text).is_err(), "{text}");
    }
}

/// A follower accepts only this function under this name, and databases keep it across upgrades.
#[test]
fn trigger_of_format_1_is_still_accepted() {
    let mapping = notifying(vec![table("public.users", "users", &["{id}"], &["team:{team_id}"])]);
    let installed = include_str!("../../../tests/source-1.sql").split("$function$").nth(1);
    assert_eq!(installed, Some(&*function::body(&mapping.triggers[0], Mode::Notify)));
}

#[test]
fn log_trigger_of_format_1_is_still_accepted() {
    let tables = vec![table("public.users", "users", &["{id}"], &["team:{team_id}"])];
    let installed = include_str!("../../../tests/source-log-1.sql").split("$function$").nth(1);
    let body = function::body(&Mapping::new(tables, Mode::Log).triggers[0], Mode::Log);
    assert_eq!(installed, Some(&*body));
}

#[test]
fn log_message_names_only_the_rows_that_exist_and_differ() {
    let mapping = Mapping::new(vec![table("t", "n", &["{id}"], &[])], Mode::Log);
    for (payload, expected) in [
        (r#"["INSERT", null, 1]"#, &["1"][..]),
        (r#"["DELETE", 1, null]"#, &["1"]),
        (r#"["UPDATE", 1, 1]"#, &["1"]),
        (r#"["UPDATE", 1, 2]"#, &["1", "2"]),
        (r#"["UPDATE", 1]"#, &[""]),
        ("", &[""]),
    ] {
        let changes = mapping.changes(&mapping.triggers[0].name, payload.as_bytes());
        assert!(changes.iter().map(|it| &it.text).eq(expected.iter().map(|it| it.as_bytes())));
    }
}

#[test]
fn gate_flushes_a_transaction_that_exceeds_its_memory() {
    let change = |kind, bytes| Change { target: 3, kind, text: vec![0; bytes] };
    let mut gate = log::gate::Gate::default();
    for (transaction, bytes) in [(1, 9 << 20), (2, 9 << 20)] {
        gate.change(transaction, vec![change(ChangeKind::Key, bytes)]);
        gate.commit(transaction);
    }
    gate.release(|transaction| transaction == 2);
    assert!(
        matches!(gate.next(), Some(Message::Changes(it)) if it == [change(ChangeKind::All, 0)])
    );
    assert!(gate.next().is_none());
}

#[tokio::test]
async fn changes_are_published_in_the_order_of_the_configuration() {
    let mapping =
        notifying(vec![table("a", "inner", &["{id}"], &[]), table("b", "outer", &[], &["all"])]);
    let mesh = Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let mut watch = mesh.watch(weft::WatchFilter::default()).await;
    let rows = [(1, "[]"), (0, "[1]"), (1, "[]"), (0, "[2]")];
    let changes =
        rows.map(|(at, row)| mapping.changes(&mapping.triggers[at].name, row.as_bytes())).concat();
    let publisher =
        Publisher { mesh: &mesh, targets: &mapping.targets(), report: &Report::default() };
    publisher.publish(Invalidation::Changes(changes)).await.expect("an open mesh");
    mesh.invalidate_all("end").await.expect("an open mesh");
    for expected in ["inner", "inner", "outer", "end"] {
        let Some(weft::WatchEvent::Applied(applied)) = watch.next().await else { panic!("a gap") };
        assert_eq!(applied.namespace, expected);
    }
}
