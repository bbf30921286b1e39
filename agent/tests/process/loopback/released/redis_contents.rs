//! Reads a Redis database into the form that a release's `recorded.json` has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use redis::Connection;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::loopback::resp::run;

/// Returns the type, deadline and contents of each key in the selected database.
pub(crate) fn contents(redis: &mut Connection) -> BTreeMap<String, Value> {
    let keys: BTreeSet<String> = run(redis, "KEYS *");
    keys.into_iter().map(|key| (key.clone(), describe(redis, &key))).collect()
}

/// Asserts that the selected database has exactly the `recorded` keys.
pub(super) fn assert_contents(redis: &mut Connection, recorded: &Value) {
    let current = contents(redis);
    let keys = BTreeSet::from_iter(recorded.as_object().expect("an object").keys());
    assert_eq!(BTreeSet::from_iter(current.keys()), keys);
    for (key, mut found) in current {
        if recorded[&key][2].as_str().is_some_and(|text| text.starts_with("sha256 ")) {
            found[2] = digest(&found[2]).into();
        }
        assert_eq!(found, recorded[&key], "{key}");
    }
}

pub(super) fn describe(redis: &mut Connection, key: &str) -> Value {
    let kind: String = run(redis, &format!("TYPE {key}"));
    let value = match kind.as_str() {
        "string" => to_json(run(redis, &format!("GET {key}"))),
        "list" => json!(list(redis, &format!("LRANGE {key} 0 -1"))),
        "zset" => json!(list(redis, &format!("ZRANGE {key} 0 -1 WITHSCORES"))),
        "set" => {
            let members: BTreeSet<Vec<u8>> = run(redis, &format!("SMEMBERS {key}"));
            members.iter().map(|member| latin1(member)).collect()
        }
        "hash" => {
            let fields: BTreeMap<Vec<u8>, Vec<u8>> = run(redis, &format!("HGETALL {key}"));
            fields.iter().map(|(name, value)| json!([latin1(name), latin1(value)])).collect()
        }
        "stream" => describe_stream(redis, key),
        other => panic!("{key} has the type {other}"),
    };
    json!([kind, run::<i64>(redis, &format!("EXPIRETIME {key}")), value])
}

/// Leaves out idle times, which depend on the clock.
fn describe_stream(redis: &mut Connection, key: &str) -> Value {
    let mut groups = Vec::new();
    for group in list(redis, &format!("XINFO GROUPS {key}")) {
        let [name, last] = fields(&group, ["name", "last-delivered-id"]);
        let name = name.as_str().expect("a name");
        let consumers = list(redis, &format!("XINFO CONSUMERS {key} {name}"));
        let consumers = Vec::from_iter(consumers.iter().map(|it| fields(it, ["name", "pending"])));
        let pending = list(redis, &format!("XPENDING {key} {name} - + 1000"));
        let pending = Vec::from_iter(pending.iter().map(|it| [&it[0], &it[1], &it[3]]));
        groups.push(json!([name, last, consumers, pending]));
    }
    let info = to_json(run(redis, &format!("XINFO STREAM {key}")));
    let counters = fields(&info, ["last-generated-id", "max-deleted-entry-id", "entries-added"]);
    json!([list(redis, &format!("XRANGE {key} - +")), counters, groups])
}

/// Looks up `names` in a list of alternating names and values.
pub(super) fn fields<'a, const N: usize>(reply: &'a Value, names: [&str; N]) -> [&'a Value; N] {
    let items = reply.as_array().expect("a list");
    names.map(|name| &items.chunks(2).find(|pair| pair[0] == name).expect(name)[1])
}

pub(super) fn list(redis: &mut Connection, command: &str) -> Vec<Value> {
    run::<Vec<redis::Value>>(redis, command).into_iter().map(to_json).collect()
}

fn to_json(reply: redis::Value) -> Value {
    match reply {
        redis::Value::Nil => Value::Null,
        redis::Value::Int(number) => number.into(),
        redis::Value::SimpleString(text) => text.into(),
        redis::Value::BulkString(bytes) => latin1(&bytes).into(),
        redis::Value::Array(items) => items.into_iter().map(to_json).collect(),
        other => panic!("unexpected reply {other:?}"),
    }
}

fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn digest(value: &Value) -> String {
    format!("sha256 {}", hex::encode(Sha256::digest(python_json(value))))
}

/// Formats like Python's `json.dumps`, whose output the recorded digests cover.
fn python_json(value: &Value) -> String {
    if let Value::Array(items) = value {
        return format!("[{}]", Vec::from_iter(items.iter().map(python_json)).join(", "));
    }
    let mut text = String::new();
    for character in value.to_string().chars() {
        match character {
            ..='~' => text.push(character),
            _ => write!(text, "\\u{:04x}", u32::from(character)).expect("a string accepts writes"),
        }
    }
    text
}
