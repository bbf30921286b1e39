//! Tests that every JSON field of release `b31bfee` is still read and written.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::http::routes::records::{LeaseRequest, MessageRequest};
use crate::http::types::*;

const DOCUMENTS: &str = include_str!("../../../../tests/compat/b31bfee/documents.jsonl");

fn round_trip<T: Serialize + DeserializeOwned>(sample: &Value) -> Value {
    let parsed: T = serde_json::from_value(sample.clone()).expect("the sample should deserialize");
    serde_json::to_value(parsed).expect("the sample should serialize")
}

/// Returns whether `current` has every field of `released`, with the same value.
fn contains(current: &Value, released: &Value) -> bool {
    match released {
        Value::Object(fields) => fields.iter().all(|(name, field)| contains(&current[name], field)),
        Value::Array(items) => {
            (0..).zip(items).all(|(index, item)| contains(&current[index], item))
        }
        _ => current == released,
    }
}

#[test]
fn released_json_fields_survive_a_round_trip() {
    for line in DOCUMENTS.lines() {
        let (name, sample): (String, Value) = serde_json::from_str(line).unwrap();
        let convert = match name.as_str() {
            "acks" => round_trip::<AcksResponse>,
            "add-key" => round_trip::<AddKeyRequest>,
            "delete" => round_trip::<DeleteRequest>,
            "dump" => round_trip::<ValueLine>,
            "error" => round_trip::<ErrorBody>,
            "forget" => round_trip::<ForgetRequest>,
            "forgotten" => round_trip::<ForgetResponse>,
            "health" => round_trip::<HealthDocument>,
            "invalidate" => round_trip::<InvalidateRequest>,
            "invalidated" => round_trip::<InvalidateResponse>,
            "key-id" => round_trip::<KeyIdRequest>,
            "keys" => round_trip::<KeysDocument>,
            "lease" => round_trip::<LeaseRequest>,
            "members" => round_trip::<Members>,
            "operation" => round_trip::<OperationRequest>,
            "operations" => round_trip::<OperationsDocument>,
            "pause" => round_trip::<PauseRequest>,
            "publish" => round_trip::<MessageRequest>,
            "regions" => round_trip::<RegionsDocument>,
            "resync" => round_trip::<ResyncRequest>,
            "set" => round_trip::<SetRequest>,
            "status" => round_trip::<StatusDocument>,
            "value" => round_trip::<ValueResponse>,
            "watch" => round_trip::<WatchLine>,
            "why" => round_trip::<WhyResponse>,
            "written" => round_trip::<WriteResponse>,
            other => panic!("unknown document {other}"),
        };
        let current = convert(&sample);
        assert!(contains(&current, &sample), "{name} was {sample}, and is {current}");
    }
    let end = WatchLineWithCursor { line: WatchLine::End, cursor: Some("c".to_owned()) };
    assert_eq!(serde_json::to_value(end).unwrap()["cursor"], "c");
}
