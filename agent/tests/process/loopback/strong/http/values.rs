//! Values, transactions, sessions and backups on a standalone mesh.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use weft::strong::limits::TXN_BYTES_MAX;
use weft_test_support::wait_until;

use super::{Standalone, assert_error, put, with};
use crate::support::TIMEOUT;

#[test]
fn txn_runs_the_branch_that_its_comparisons_select() {
    let Standalone { api, _runtime } = Standalone::start();
    assert_eq!(api.read("a"), json!({"schema": 1, "found": false, "revision": 0}));
    let otherwise = json!([{"op": "get", "key": "a"}]);
    let create =
        with(put("a", "1"), json!({"when": [{"key": "a", "revision": 0}], "else": otherwise}));
    let created = api.ok("txn", &create);
    let revision = &created["revision"];
    assert_eq!(created["results"], json!([{"revision": revision}]));
    assert_eq!(
        api.read("a"),
        json!({"schema": 1, "found": true, "value": "1", "revision": revision})
    );

    let conflict = api.post("txn", &create);
    assert_error(&conflict, (409, "conflict"), "comparison failed");
    assert_eq!(conflict.1["succeeded"], false);
    assert_eq!(conflict.1["results"], json!([{"found": true, "value": "1", "revision": revision}]));

    let delete = |value: &str| {
        let then = [json!({"op": "delete", "key": "a"}), json!({"op": "delete", "key": "b"})];
        let when = [json!({"key": "a", "revision": revision}), json!({"key": "a", "value": value})];
        api.post("txn", &json!({"namespace": "n", "when": when, "then": then}))
    };
    assert_eq!(delete("2").0, 409);
    let deleted = json!([{"found": true, "revision": 0}, {"found": false, "revision": 0}]);
    assert_eq!(delete("1").1["results"], deleted);
    assert_eq!(api.read("a")["found"], false);
}

#[test]
fn largest_value_round_trips_in_every_encoding() {
    let Standalone { api, _runtime } = Standalone::start();
    // The namespace, its length and the key count against the limit.
    let len = TXN_BYTES_MAX - 3;
    for (field, value) in [("value_hex", "ff".repeat(len)), ("value", "\u{1}".repeat(len))] {
        let op = json!({"op": "put", "key_hex": "80", field: value});
        api.ok("txn", &json!({"namespace": "n", "then": [op]}));
        assert!(api.get("values?namespace=n&key_hex=80").1[field] == value, "{field} differs");
    }
    let write = |len| api.post("txn", &put("a", &"x".repeat(len)));
    assert_error(&write(len + 1), (400, "invalid"), "the limit is 524288");
    assert_error(&write(4 << 20), (413, "invalid"), "exceeds the limit");
}

#[test]
fn value_expires_after_its_time_to_live() {
    let Standalone { api, _runtime } = Standalone::start();
    let op =
        |key: &str, ttl_ms: u64| json!({"op": "put", "key": key, "value": "", "ttl_ms": ttl_ms});
    api.ok("txn", &json!({"namespace": "n", "then": [op("short", 1), op("long", u64::MAX)]}));
    wait_until("the value expires", TIMEOUT, || api.read("short")["found"] == false);
    assert_eq!(api.read("long")["found"], true);
}

#[test]
fn session_keeps_results_from_its_floor() {
    let Standalone { api, _runtime } = Standalone::start();
    let session = api.ok("sessions", &json!({}))["session"].clone();
    let at = |position: Value| with(with(put("a", "1"), json!({"session": session})), position);
    let first = api.ok("txn", &at(json!({"seq": 1})));
    assert_ne!(api.ok("txn", &at(json!({"seq": 2, "floor": 1}))), first);
    assert_eq!(api.ok("txn", &at(json!({"seq": 1}))), first);
    api.ok("txn", &at(json!({"seq": 3})));
    for position in [json!({"seq": 1}), json!({"seq": 4, "session": 1})] {
        assert_error(&api.post("txn", &at(position)), (410, "session_expired"), "new session");
    }
    assert_error(&api.post("txn", &at(json!({"seq": 4, "floor": 5}))), (400, "invalid"), "floor");
}

#[test]
fn invalid_requests_are_rejected_without_effect() {
    let Standalone { api, _runtime } = Standalone::start();
    let get = json!({"op": "get", "key": "a"});
    for (fields, status, words) in [
        (json!({"namespace": ""}), 400, "1 to 255"),
        (json!({"when": [{"key": "a"}]}), 400, "key and revision"),
        (json!({"when": [{"key": "a", "lock": "a", "token": 1}]}), 400, "lock and token"),
        (json!({"when": [{"revision": 1}]}), 400, "key_hex is required"),
        (json!({"else": [{"op": "put", "key": "a"}]}), 400, "value_hex is required"),
        (json!({"else": [{"op": "put", "key": "a", "value": "", "ttl_ms": 0}]}), 400, "at least 1"),
        (json!({"else": [{"op": "get", "key": "a", "value": ""}]}), 400, "only a put"),
        (json!({"else": [{"op": "get", "key": "x".repeat(1_025)}]}), 400, "limit is 1024"),
        (json!({"else": vec![get; 129]}), 400, "limit is 128"),
        (json!({"else": [{"op": "set", "key": "a"}]}), 422, "`put`"),
        (json!({"seq": 1}), 400, "together"),
        (json!({"timeout_ms": 0}), 400, "1 to 60000"),
        (json!({"timeout_ms": u64::MAX}), 400, "1 to 60000"),
        (json!({"otherwise": []}), 422, "`else`"),
    ] {
        assert_error(&api.post("txn", &with(put("a", "1"), fields)), (status, "invalid"), words);
    }
    assert_eq!(api.read("a")["found"], false);
    assert_error(&api.get("values?key=a"), (400, "invalid"), "namespace");
    assert_error(&api.post("voters", &json!({})), (400, "invalid"), "add, remove");
}

#[test]
fn backup_recovers_all_keys() {
    let Standalone { api, _runtime } = Standalone::start();
    for key in ["a", "b"] {
        api.ok("txn", &put(key, &"x".repeat(300_000)));
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    // The second download shows that the first has freed its slot.
    for _ in 0..2 {
        let (status, bytes) = api.send("GET", "backup", "").bytes();
        assert_eq!(status, 200);
        std::fs::write(&file, bytes).unwrap();
    }
    let recovered = weft::strong::recover(&dir.path().join("a"), Some("a"), Some(&file)).unwrap();
    assert_eq!(recovered.keys, 2);
}

#[test]
fn only_the_status_is_readable_without_authentication() {
    let Standalone { api, _runtime } = Standalone::start();
    let status = |method: &str, path: &str| {
        let mut stream = TcpStream::connect(api.0).unwrap();
        write!(stream, "{method} /v1/strong/{path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response[9..12].to_owned()
    };
    assert_eq!(status("GET", "status"), "200");
    for path in ["values", "locks", "backup"] {
        assert_eq!(status("GET", path), "401", "{path}");
    }
    let locks = ["locks/acquire", "locks/renew", "locks/wait", "locks/release"];
    for path in ["txn", "sessions", "voters"].into_iter().chain(locks) {
        assert_eq!(status("POST", path), "401", "{path}");
    }
}
