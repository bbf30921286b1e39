//! Eviction order, the periodic sweep and scanning.

use std::collections::BTreeSet;

use super::table::SHARDS;
use crate::command::testing::Session;
use crate::config::Eviction;

#[test]
fn eviction_spares_a_key_that_is_in_use() {
    let mut session = Session::new();
    (session.config.max_memory, session.config.eviction) = (Some(10_000), Eviction::AllKeysLru);
    session.run("SET hot v");
    for key in 0..1_000 {
        session.advance_ms(1);
        assert_eq!(session.run("GET hot"), "$1 v", "after {key} writes");
        assert_eq!(session.run(&format!("SET {key} v")), "+OK");
    }
    assert!(session.keys.counters.evicted[0] > 900);
}

#[test]
fn sweep_removes_keys_whose_deadline_is_beyond_the_meshs_limit() {
    let mut session = Session::new();
    session.run("SADD k a b");
    session.run("EXPIRE k 8640000");
    session.advance_ms(8_640_002_000);
    session.events();
    (0..SHARDS).for_each(|_| session.keys.sweep());
    assert_eq!((session.events(), session.keys.used_bytes()), (vec!["expired k".to_owned()], 0));
}

#[test]
fn sweep_removes_orphaned_elements_after_a_minute() {
    let mut session = Session::new();
    session.keys.packing = super::Packing::Never;
    session.run("SADD orphan a b");
    session.run("SADD kept a b");
    let both = session.keys.used_bytes();
    session.keys.databases[0].remove(b"orphan");
    for (elapsed_ms, is_removed) in [(0, false), (59_999, false), (1, true)] {
        session.advance_ms(elapsed_ms);
        session.keys.sweep();
        assert_eq!(session.keys.used_bytes() <= both / 2, is_removed);
    }
    assert_eq!(session.run("SCARD kept"), ":2");
}

#[test]
fn scan_cursor_continues_on_another_agent() {
    let mut sessions = [Session::new(), Session::new()];
    sessions[1].keys = super::Keyspace::new(2);
    for session in &mut sessions {
        (0..500).for_each(|key| drop(session.run(&format!("SET {key} v"))));
    }
    let (mut cursor, mut found) = (0, Vec::new());
    for session in sessions.iter().cycle() {
        cursor = session.keys.scan(cursor, 7, |key, _| found.push(key.to_vec()));
        if cursor == 0 {
            break;
        }
    }
    assert_eq!((found.len(), found.iter().collect::<BTreeSet<_>>().len()), (500, 500));
}

#[test]
fn header_of_an_emptied_collection_is_invisible_and_swept() {
    let mut session = Session::new();
    session.keys.retention.is_shared = true;
    session.check(&[
        ("SADD k a", ":1"),
        ("EXPIRE k 99", ":1"),
        ("SREM k a", ":1"),
        ("DBSIZE", ":0"),
    ]);
    session.check(&[("SADD k b", ":1"), ("TTL k", ":-1"), ("SREM k b", ":1"), ("TYPE k", "+none")]);
    session.events();
    for (elapsed_ms, is_removed) in [(4_999, false), (1, true)] {
        session.advance_ms(elapsed_ms);
        session.keys.sweep();
        assert_eq!(session.keys.used_bytes() == 0, is_removed);
    }
    assert!(session.events().is_empty());
}

#[test]
fn write_at_the_limit_first_deletes_orphans_and_packs_collections() {
    let mut session = Session::new();
    session.keys.packing = super::Packing::Never;
    session.check(&[("SADD orphan a b", ":2"), ("SADD kept a b", ":2")]);
    session.keys.databases[0].remove(b"orphan");
    session.keys.sweep();
    (session.keys.packing, session.config.max_memory) = (super::Packing::Always, Some(500));
    session.keys.retention.awaits_entries = true;
    assert!(session.run("SET k v").starts_with("-OOM"));
    session.keys.retention.awaits_entries = false;
    session.check(&[("SET k v", "+OK"), ("SCARD kept", ":2")]);
}
