//! Tests of transactions, scans and the expiry of values.

use std::time::Duration;

use bytes::Bytes;

use super::{Machine, SECOND, assert_invalid, key, put, value_row};
use crate::limits::{KEY_BYTES_MAX, PREFIX_DELETIONS_MAX, TXN_BYTES_MAX, TXN_OPS_MAX};
use crate::{Compare, Expiry, Key, Op, OpResult, Txn, Value};

fn scan(prefix: &str, after: Option<&str>, limit: u32) -> Op {
    Op::Scan { prefix: key(prefix), after: after.map(key), limit, with_values: true }
}

/// Returns the keys of a page separated by spaces, followed by `...` if there are more.
fn page(machine: &Machine, op: Op) -> String {
    let results = machine.read([op]);
    let Ok([OpResult::Page(page, has_more)]) = results.as_deref() else { panic!("{results:?}") };
    let keys = page.iter().map(|(key, _)| String::from_utf8_lossy(key.key()));
    keys.chain(has_more.then_some("...".into())).collect::<Vec<_>>().join(" ")
}

fn expiring(name: &str, expiry: Expiry) -> [Op; 1] {
    [Op::Put(key(name), "value".into(), expiry)]
}

#[test]
fn operations_see_earlier_ones_and_share_one_revision() {
    let mut machine = Machine::new();
    let revision = machine.revision() + 1;
    let ops =
        [put("a", "1"), put("b", "2"), Op::Get(key("a")), Op::Delete(key("a")), Op::Get(key("a"))];
    let first = OpResult::Value(Some(Value { bytes: "1".into(), revision }));
    let (written, absent) = (OpResult::Written, OpResult::Value(None));
    assert_eq!(
        machine.ops(ops).unwrap(),
        [written.clone(), written, first, OpResult::Deleted(1), absent]
    );
    assert_eq!(machine.get("b"), Some(Value { bytes: "2".into(), revision }));
    assert_eq!(machine.revision(), revision);
    assert_eq!(machine.state.take_effects().keys, [key("a"), key("b")]);
}

#[test]
fn transaction_without_changes_keeps_the_revision() {
    let mut machine = Machine::new();
    let revision = machine.revision();
    let results = machine.ops([Op::Delete(key("a")), Op::DeletePrefix(key(""))]).unwrap();
    assert_eq!(results, [OpResult::Deleted(0), OpResult::Deleted(0)]);
    assert_eq!(machine.revision(), revision);
    assert_eq!(machine.state.take_effects().keys, []);
}

#[test]
fn comparisons_must_all_hold_and_select_the_branch() {
    let mut machine = Machine::new();
    machine.ops([put("a", "1")]).unwrap();
    let revision = machine.revision();
    let holds = Compare::Revision(key("a"), revision);
    let cases = [
        (vec![], true),
        (vec![holds.clone(), Compare::Value(key("a"), "1".into())], true),
        (vec![Compare::Revision(key("absent"), 0)], true),
        (vec![Compare::Revision(key("a"), 0)], false),
        (vec![Compare::Revision(key("a"), revision - 1)], false),
        (vec![Compare::Value(key("absent"), Bytes::new())], false),
        (vec![holds, Compare::Value(key("a"), "2".into())], false),
    ];
    for (when, expected) in cases {
        let (then, otherwise) = (vec![put("ran", "true")], vec![put("ran", "false")]);
        assert_eq!(machine.txn(Txn { when, then, otherwise }).unwrap().succeeded, expected);
        assert_eq!(machine.get("ran").unwrap().bytes, expected.to_string());
    }
}

#[test]
fn oversized_results_roll_the_transaction_back() {
    let mut machine = Machine::with_rows([value_row("big", vec![0; TXN_BYTES_MAX / 2 + 1].into())]);
    machine.ops([put("changed", "old"), put("deleted", "old")]).unwrap();
    machine.ops(expiring("timed", Expiry::AfterMs(1_000))).unwrap();
    machine.state.take_effects();
    let (before, revision) = (
        machine.state.values.after(b"").map(|it| it.row()).collect::<Vec<_>>(),
        machine.revision(),
    );
    let writes = [put("changed", "1"), put("changed", "2"), put("new", "1"), put("timed", "1")];
    let rest = [Op::Delete(key("deleted")), Op::Get(key("big")), Op::Get(key("big"))];
    assert_invalid(machine.ops([&writes[..], &rest].concat()), "read fewer keys");
    assert_eq!(machine.state.values.after(b"").map(|it| it.row()).collect::<Vec<_>>(), before);
    assert_eq!(machine.revision(), revision);
    assert_eq!(machine.state.take_effects().keys, []);
    assert_eq!(machine.state.next_expiry(), Some(SECOND));
}

#[test]
fn requests_are_accepted_up_to_each_limit() {
    let mut machine = Machine::new();
    let room = TXN_BYTES_MAX - key("a").size();
    machine.ops([put("a", vec![0; room])]).unwrap();
    assert_eq!(page(&machine, scan("", None, 1)), "a");
    assert_invalid(machine.ops([put("a", vec![0; room + 1])]), "store large data elsewhere");

    machine.ops(vec![put("a", ""); TXN_OPS_MAX]).unwrap();
    let (ops, when) = (
        vec![put("a", ""); TXN_OPS_MAX + 1],
        vec![Compare::Revision(key("a"), 0); TXN_OPS_MAX + 1],
    );
    assert_invalid(machine.ops(ops.clone()), "split it");
    assert_invalid(machine.txn(Txn { otherwise: ops, ..Txn::default() }), "split it");
    assert_invalid(machine.txn(Txn { when, ..Txn::default() }), "split it");

    Key::new(&"n".repeat(255), &[0; KEY_BYTES_MAX]).unwrap();
    assert_invalid(Key::new("app", &[0; KEY_BYTES_MAX + 1]), "shorter key");
    assert_invalid(Key::new(&"n".repeat(256), b"a"), "namespace");
    assert_invalid(Key::new("", b"a"), "namespace");
}

#[test]
fn malformed_key_from_a_peer_is_refused() {
    let mut machine = Machine::new();
    for encoded in [&[0_u8][..], &[1, 0], &[2, 9, b'a'], &[2, 1, 0xff]] {
        let key: Key = postcard::from_bytes(encoded).unwrap();
        assert_invalid(machine.ops([Op::DeletePrefix(key)]), "malformed");
    }
}

#[test]
fn query_cannot_write() {
    assert_invalid(Machine::new().read([put("a", "1")]), "cannot write");
}

#[test]
fn scan_pages_through_a_prefix_of_one_namespace() {
    let mut machine = Machine::new();
    machine.ops(["a", "b/1", "b/2", "b/3", "c"].map(|name| put(name, "value"))).unwrap();
    for namespace in ["ap", "apq", "appb"] {
        machine
            .ops([Op::Put(Key::new(namespace, b"/4").unwrap(), "".into(), Expiry::Never)])
            .unwrap();
    }
    assert_eq!(page(&machine, scan("", None, 9)), "a b/1 b/2 b/3 c");
    assert_eq!(page(&machine, scan("b/", None, 2)), "b/1 b/2 ...");
    assert_eq!(page(&machine, scan("b/", Some("b/2"), 1)), "b/3");
    assert_eq!(page(&machine, scan("b/", Some(""), 3)), "b/1 b/2 b/3");
    assert_eq!(page(&machine, scan("b/", Some("z"), 3)), "");
    assert_eq!(page(&machine, scan("a", Some("a"), 3)), "");
    assert_eq!(page(&machine, scan("b/", None, 0)), "...");
}

#[test]
fn scan_ends_its_page_at_the_size_limit_unless_it_omits_values() {
    let bytes = Bytes::from(vec![0; TXN_BYTES_MAX / 3]);
    let machine = Machine::with_rows(["a", "b", "c"].map(|name| value_row(name, bytes.clone())));
    assert_eq!(page(&machine, scan("", None, 9)), "a b ...");
    let keys = Op::Scan { prefix: key(""), after: None, limit: 9, with_values: false };
    assert_eq!(page(&machine, keys), "a b c");
}

#[test]
fn prefix_deletions_are_limited_per_transaction() {
    let rows = (0..PREFIX_DELETIONS_MAX + 5).map(|n| value_row(&format!("a{n}"), Bytes::new()));
    let mut machine = Machine::with_rows(rows.chain([value_row("b", Bytes::new())]));
    let delete = || Op::DeletePrefix(key("a"));
    let expected = [OpResult::Deleted(PREFIX_DELETIONS_MAX as u64), OpResult::Deleted(0)];
    assert_eq!(machine.ops([delete(), delete()]).unwrap(), expected);
    assert_eq!(machine.ops([delete()]).unwrap(), [OpResult::Deleted(5)]);
    assert_eq!(page(&machine, scan("", None, 9)), "b");
}

#[test]
fn value_expires_at_its_time_with_a_new_revision() {
    let mut machine = Machine::new();
    machine.ops(expiring("a", Expiry::AfterMs(1_000))).unwrap();
    machine.ops(expiring("distant", Expiry::AfterMs(u64::MAX))).unwrap();
    let revision = machine.revision();
    machine.state.take_effects();
    machine.wait(Duration::from_millis(999));
    assert!(machine.get("a").is_some());
    machine.wait(Duration::from_millis(1));
    assert_eq!((machine.get("a"), machine.revision()), (None, revision + 1));
    assert_eq!(machine.state.take_effects().keys, [key("a")]);
}

#[test]
fn put_keeps_restarts_or_removes_the_time_to_live() {
    let mut machine = Machine::new();
    for name in ["kept", "restarted", "removed"] {
        machine.ops(expiring(name, Expiry::AfterMs(2_000))).unwrap();
    }
    machine.wait(SECOND);
    machine.ops(expiring("kept", Expiry::Keep)).unwrap();
    machine.ops(expiring("restarted", Expiry::AfterMs(2_000))).unwrap();
    machine.ops(expiring("removed", Expiry::Never)).unwrap();
    machine.ops(expiring("new", Expiry::Keep)).unwrap();
    machine.wait(SECOND);
    assert_eq!(page(&machine, scan("", None, 9)), "new removed restarted");
    machine.wait(SECOND);
    assert_eq!(page(&machine, scan("", None, 9)), "new removed");
}

#[test]
fn expiry_is_void_after_a_later_write_unless_that_keeps_it() {
    let cases = [(Expiry::AfterMs(1_000), true), (Expiry::Never, true), (Expiry::Keep, false)];
    for (expiry, survives) in cases {
        let mut machine = Machine::new();
        machine.ops(expiring("a", Expiry::AfterMs(1_000))).unwrap();
        let due = machine.due_after(SECOND);
        machine.ops(expiring("a", expiry)).unwrap();
        machine.apply(&due[0]);
        assert_eq!(machine.get("a").is_some(), survives, "{expiry:?}");
    }
}

#[test]
fn lost_expiry_is_proposed_again() {
    let mut machine = Machine::new();
    machine.ops(expiring("a", Expiry::AfterMs(1_000))).unwrap();
    let due = machine.due_after(SECOND);
    assert_eq!(due.len(), 1);
    assert_eq!(machine.due_after(SECOND / 2), []);
    assert_eq!(machine.due_after(SECOND / 2), due);
}
