//! Tests that every JSON field of each release is still read and written.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::http::routes::records::{LeaseRequest, MessageRequest};
use crate::http::types::*;

const DOCUMENTS: &str = concat!(
    include_str!("../../../../tests/compat/b31bfee/documents.jsonl"),
    include_str!("../../../../tests/compat/fc357ba/documents.jsonl"),
    include_str!("../../../../tests/compat/03dc0ac/documents.jsonl"),
    include_str!("../../../../tests/compat/714bcfd/documents.jsonl")
);

fn round_trip<T: Serialize + DeserializeOwned>(sample: &Value) -> Value {
    let parsed: T = serde_json::from_value(sample.clone()).expect("the sample should deserialize");
    serde_json::to_value(parsed).expect("the sample should serialize")
}

#[cfg(feature = "strong")]
fn strong_round_trip(name: &str) -> fn(&Value) -> Value {
    match name {
        "strong-acquire" => round_trip::<strong::AcquireRequest>,
        "strong-lock" => round_trip::<strong::LockResponse>,
        "strong-lock-state" => round_trip::<strong::LockStateResponse>,
        "strong-owner" => round_trip::<strong::OwnerRequest>,
        "strong-session" => round_trip::<strong::SessionResponse>,
        "strong-session-request" => round_trip::<strong::SessionRequest>,
        "strong-status" => round_trip::<strong::GroupStatus>,
        "strong-txn" => round_trip::<strong::TxnResponse>,
        "strong-txn-request" => round_trip::<strong::TxnRequest>,
        "strong-value" => round_trip::<strong::GetResponse>,
        "strong-voters" => round_trip::<strong::VotersResponse>,
        "strong-voters-request" => round_trip::<strong::VotersRequest>,
        other => panic!("unknown document {other}"),
    }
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
            "audit" => round_trip::<AuditDocument>,
            "audit-request" => round_trip::<AuditRequest>,
            "canary" => round_trip::<CanaryDocument>,
            "consumers" => round_trip::<ConsumersResponse>,
            "delete" => round_trip::<DeleteRequest>,
            "doctor" => round_trip::<DoctorDocument>,
            "dump" => round_trip::<ValueLine>,
            "error" => round_trip::<ErrorBody>,
            "fleet" => round_trip::<FleetDocument>,
            "fleet-invalidated" => round_trip::<trace::InvalidatedDocument>,
            "forget" => round_trip::<ForgetRequest>,
            "forgotten" => round_trip::<ForgetResponse>,
            "health" => round_trip::<HealthDocument>,
            "invalidate" => round_trip::<InvalidateRequest>,
            "invalidated" => round_trip::<InvalidateResponse>,
            "key-id" => round_trip::<KeyIdRequest>,
            "keys" => round_trip::<KeysDocument>,
            "lease" => round_trip::<LeaseRequest>,
            "left" => round_trip::<LeaveResponse>,
            "links" => round_trip::<LinksDocument>,
            "log-level" => round_trip::<LogLevelResponse>,
            "log-level-request" => round_trip::<LogLevelRequest>,
            "members" => round_trip::<Members>,
            "operation" => round_trip::<OperationRequest>,
            "operations" => round_trip::<OperationsDocument>,
            "pause" => round_trip::<PauseRequest>,
            "publish" => round_trip::<MessageRequest>,
            "regions" => round_trip::<RegionsDocument>,
            "reloaded" => round_trip::<ReloadResponse>,
            "resync" => round_trip::<ResyncRequest>,
            "session-code" => round_trip::<CodeResponse>,
            "set" => round_trip::<SetRequest>,
            "set-aside" => round_trip::<SetAsideDocument>,
            "siblings" => round_trip::<SiblingsResponse>,
            "sink" => round_trip::<SinkResponse>,
            "sink-request" => round_trip::<SinkRequest>,
            "sink-skip" => round_trip::<SkipRequest>,
            "status" => round_trip::<StatusDocument>,
            "trace" => round_trip::<trace::TraceDocument>,
            "trace-request" => round_trip::<trace::TraceRequest>,
            "value" => round_trip::<ValueResponse>,
            "verdict" => round_trip::<VerdictDocument>,
            "watch" => round_trip::<WatchLine>,
            "why" => round_trip::<WhyResponse>,
            "written" => round_trip::<WriteResponse>,
            #[cfg(feature = "strong")]
            name if name.starts_with("strong-") => strong_round_trip(name),
            #[cfg(not(feature = "strong"))]
            name if name.starts_with("strong-") => continue,
            other => panic!("unknown document {other}"),
        };
        let current = convert(&sample);
        assert!(contains(&current, &sample), "{name} was {sample}, and is {current}");
    }
    let end = WatchLineWithCursor { line: WatchLine::End, cursor: Some("c".to_owned()) };
    assert_eq!(serde_json::to_value(end).unwrap()["cursor"], "c");
    let SessionRequest { code } = serde_json::from_value(json!({"code": "c"})).unwrap();
    let session = json!(SessionResponse { schema: 1, token: code, expires_in_ms: 2 });
    assert!(contains(&session, &json!({"schema": 1, "token": "c", "expires_in_ms": 2})));
}
