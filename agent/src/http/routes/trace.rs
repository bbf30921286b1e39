//! `POST /v1/trace`: installs or renews a key's filter on every peer, and returns the new events.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::State;
use weft::inspect::{self, InspectError, TraceEvent, TraceLane, TracedCopy, TracedRecord};
use weft_proto::id::Namespace;

use crate::http::body::JsonBody;
use crate::http::error::ApiError;
use crate::http::fleet::ask_all;
use crate::http::params;
use crate::http::state::Admin;
use crate::http::types::trace::{
    CopyRow, LaneRow, RecordRow, TraceCursor, TraceDocument, TraceEventRow, TraceRequest, ago,
    brief,
};
use crate::http::types::{Report, SCHEMA};

/// Peers that have not answered by then are reported as silent.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of tags that are passed from peer to peer: those of two entries.
const TAGS_MAX: usize = 128;

type Answers = Vec<(String, Result<TraceLane, InspectError>)>;

pub(super) async fn trace(
    State(admin): State<Admin>,
    JsonBody(request): JsonBody<TraceRequest>,
) -> Result<Json<TraceDocument>, ApiError> {
    let TraceRequest { namespace, key, key_hex, after, ttl_ms } = request;
    Namespace::new(&namespace).map_err(|error| ApiError::bad_request(error.to_string()))?;
    if ttl_ms == Some(0) {
        return Err(ApiError::bad_request("ttl_ms must be at least 1; omit it for 60,000"));
    }
    let mut request = inspect::TraceRequest::new(&namespace, params::key("key", key, key_hex)?);
    let mut after = after.unwrap_or_default();
    after.tags.iter_mut().for_each(|tags| tags.truncate(TAGS_MAX));
    (request.tags, request.ttl_ms) = (after.tags.clone(), ttl_ms);
    let inspector = &admin.mesh.inspector();
    let answers = ask_all(&admin.mesh, ASK_TIMEOUT, |peer| {
        let mut request = request.clone();
        request.after = after.lanes.get(&peer).copied();
        async move { inspector.trace(&peer, &request).await }
    });
    let answers = answers.await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(Json(document(namespace, answers, &after, now.as_millis() as u64)))
}

fn document(
    namespace: String,
    answers: Answers,
    after: &TraceCursor,
    now_ms: u64,
) -> TraceDocument {
    let row = |record| record_row(record, now_ms);
    let (mut lanes, mut cursor) = (Vec::new(), TraceCursor::default());
    let mut tags = after.tags.clone().map(BTreeSet::from_iter);
    for (peer, answer) in answers {
        let report = Report::of(&answer);
        let lane = answer.unwrap_or_default();
        // A silent peer may still have its filter, so keep the position.
        let position = lane.position.or_else(|| after.lanes.get(&peer).copied());
        cursor.lanes.extend(position.map(|position| (peer.clone(), position)));
        if let Some(known) = lane.tags {
            tags.get_or_insert_default().extend(known);
        }
        let is_first = !after.lanes.contains_key(&peer);
        let event = |event: TraceEvent| TraceEventRow {
            earlier: is_first,
            age_ms: lane.now_us.map_or(0, |now_us| now_us.saturating_sub(event.at_us) / 1_000),
            ..event_row(event, now_ms)
        };
        let last = lane.last_invalidation.map(row);
        lanes.push(LaneRow {
            peer,
            report,
            full: report == Report::Ok && lane.position.is_none(),
            interrupted: lane.interrupted,
            lost: lane.lost,
            searching: lane.searching,
            earlier: lane.earlier.into_iter().map(row).collect(),
            events: lane.events.into_iter().map(event).collect(),
            copy: lane.copy.map(|copy| copy_row(copy, last)),
        });
    }
    cursor.tags = tags.map(|tags| tags.into_iter().take(TAGS_MAX).collect());
    TraceDocument { schema: SCHEMA, namespace, lanes, cursor }
}

fn copy_row(copy: TracedCopy, last_invalidation: Option<RecordRow>) -> CopyRow {
    let TracedCopy { state, age_ms, expires_in_ms, .. } = copy;
    let expiry = expires_in_ms.map(|left| format!("expires in {}", brief(left)));
    let expiry = expiry.as_deref().unwrap_or("never expires");
    let held = match (&*state, age_ms.map(brief)) {
        ("stale", Some(age)) => format!("loaded {age} ago; "),
        (_, Some(age)) => format!("for {age}, {expiry}; "),
        ("replicated", None) => format!("{expiry}; "),
        (_, None) => String::new(),
    };
    let text = match &last_invalidation {
        Some(last) => format!("{held}last invalidated {} by {}", ago(last.age_ms), last.text),
        None => format!("{held}no known invalidation"),
    };
    CopyRow { state, age_ms, expires_in_ms, last_invalidation, text }
}

fn event_row(event: TraceEvent, now_ms: u64) -> TraceEventRow {
    let mut row = TraceEventRow {
        at_us: event.at_us,
        receivers: (event.event == "send").then_some(event.receivers),
        event: event.event,
        record: event.record.map(|record| record_row(record, now_ms)),
        route: event.route,
        from: event.from,
        to: event.to,
        multicast: event.multicast,
        cause: event.cause,
        ..TraceEventRow::default()
    };
    row.text = describe_event(&row);
    row
}

fn record_row(record: TracedRecord, now_ms: u64) -> RecordRow {
    let TracedRecord { origin, boot, seq, kind, subject, reason, region, soft, possible, .. } =
        record;
    let (subject, subject_hex) = subject.map(params::text_or_hex).unwrap_or_default();
    let text = String::new();
    let row = RecordRow {
        origin,
        boot,
        seq,
        kind,
        subject,
        subject_hex,
        reason,
        region,
        soft,
        possible,
        age_ms: record.published_at_ms.map_or(0, |at| now_ms.saturating_sub(at)),
        text,
    };
    RecordRow { text: describe_record(&row, ""), ..row }
}

fn describe_event(event: &TraceEventRow) -> String {
    let Some(record) = &event.record else {
        let text = match (event.event.as_str(), event.cause.as_deref()) {
            ("fill_refused", _) => "a loaded value was not stored: an invalidation came first",
            ("write_overtaken", _) => "a written value was not stored: another change came first",
            (_, Some("joined")) => "the peer joined the mesh",
            (_, Some("away")) => "peers were out of contact for too long",
            (_, Some("gone" | "gone_namespaces" | "gone_shards")) => {
                "lost records may cover the key"
            }
            (_, cause) => cause.unwrap_or_default(),
        };
        return text.to_owned();
    };
    let path = match (event.route.as_deref(), &event.from, event.receivers) {
        (Some("relayed"), Some(from), _) => format!(", relayed by {from}"),
        (Some(route), Some(from), _) => format!(", {route} from {from}"),
        (Some(route), None, Some(receivers)) => {
            let mut names = event.to.clone();
            let unnamed = receivers.saturating_sub(names.len() as u64);
            names.extend((unnamed > 0).then(|| format!("{unnamed} more")));
            names.extend(event.multicast.then(|| "all members at once".to_owned()));
            let route = if route == "repaired" { "as a repair" } else { route };
            format!(", {route} to {}", names.join(", "))
        }
        _ => String::new(),
    };
    let skipped = if event.event == "skip" { ", meant for other peers" } else { "" };
    describe_record(record, &format!("{path}{skipped}"))
}

/// Puts the reason last and quotes the subject, so that neither can pass for the `path`.
fn describe_record(record: &RecordRow, path: &str) -> String {
    let subject = match (&record.subject, &record.subject_hex) {
        (Some(text), _) => format!(" {text:?}"),
        (None, Some(hex)) => format!(" 0x{hex}"),
        (None, None) => String::new(),
    };
    let soft = if record.soft { "soft " } else { "" };
    let mut text = format!("{}/{} {soft}{}{subject}", record.origin, record.seq, record.kind);
    let region = record.region.as_ref().map(|region| format!(" of region {region}"));
    let possible = if record.possible { " (may cover the key)" } else { "" };
    let reason = record.reason.as_ref().map(|reason| format!(": {reason}"));
    let (region, reason) = (region.unwrap_or_default(), reason.unwrap_or_default());
    write!(text, "{region}{possible}{path}{reason}")
        .expect("invariant: writing to a String cannot fail");
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn trace_document_keeps_silent_and_unsupported_peers() {
        let record = json!({"origin": "a", "seq": 7, "kind": "tag", "subject": b"a b"});
        let lane = json!({"position": {"filter": 1, "next": 3}, "tags": [5], "events": [
            {"event": "apply", "record": record, "route": "direct", "from": "a"},
            {"event": "skip", "record": record, "route": "relayed", "from": "c"},
            {"event": "send", "record": record, "route": "relayed", "to": ["c"], "receivers": 3},
        ]});
        let answers = vec![
            ("b".to_owned(), Ok(from_value(lane).unwrap())),
            ("c".to_owned(), Err(InspectError::NoReply)),
            ("d".to_owned(), Ok(TraceLane::default())),
            ("old".to_owned(), Err(InspectError::Unsupported)),
        ];
        let after = json!({"lanes": {"c": {"filter": 9}, "left": {"filter": 2}}, "tags": [4]});
        let document = document("users".to_owned(), answers, &from_value(after).unwrap(), 0);
        let states = document.lanes.iter().map(|lane| (lane.report.label(), lane.full));
        let expected = [("ok", false), ("silent", false), ("ok", true), ("unsupported", false)];
        assert_eq!(states.collect::<Vec<_>>(), expected);
        assert_eq!(document.cursor.lanes.keys().collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!(document.cursor.tags, Some(vec![4, 5]));
        let texts = document.lanes[0].events.iter().map(|event| event.text.as_str());
        let expected = [
            r#"a/7 tag "a b", direct from a"#,
            r#"a/7 tag "a b", relayed by c, meant for other peers"#,
            r#"a/7 tag "a b", relayed to c, 2 more"#,
        ];
        assert_eq!(texts.collect::<Vec<_>>(), expected);
    }
}
