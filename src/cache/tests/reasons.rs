//! Golden tests of the reasons that change what a receiver does (W-10). Released peers send these
//! texts.

use weft_cache::Usage;
use weft_proto::id::Label;
use weft_proto::wire::note::Note;

use super::*;

const OPEN_WRITE: &str = "the writer left during a write";
const REGION_FLUSH: &str = "records from a remote region are no longer available";
const FIRST_LINK: &str = "a remote region was linked";

/// Returns a cache with the lease `login` that has received one record.
fn after_record(kind: RecordKind, reason: &str, region: Option<&str>) -> Cache<u8> {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    users.lease("login").grant(Duration::from_secs(600)).try_now().expect("an empty queue");
    let region = region.map(|it| Label::new(it).expect("a valid region"));
    let note = Some(Arc::new(Note { reason: Some(reason.into()), region, ..Note::default() }));
    let record = Outgoing { kind, note, ..fixture.record("ann") };
    Record::with_queued(&record, |record| record.receive(&*users.shared));
    users
}

#[test]
fn w10_reasons_are_specified() {
    let specification = include_str!("../../../proto/WIRE.md");
    for reason in [OPEN_WRITE, REGION_FLUSH, FIRST_LINK] {
        assert!(specification.contains(&format!("| `{reason}` |")), "{reason}");
    }
}

#[test]
fn w10_cascade_of_an_open_write_is_not_a_use_of_dependencies() {
    for (reason, is_noted) in [(OPEN_WRITE, false), ("renamed", true)] {
        let users = after_record(RecordKind::Cascade, reason, None);
        assert_eq!(users.shared.store.has_usage(Usage::Invalidated), is_noted, "{reason}");
    }
}

#[test]
fn w10_flush_of_a_gateway_ends_leases() {
    for (reason, region, has_ended) in [
        (REGION_FLUSH, Some("eu"), true),
        (FIRST_LINK, Some("eu"), true),
        ("migrated", Some("eu"), false),
        (REGION_FLUSH, None, false),
    ] {
        let users = after_record(RecordKind::Namespace, reason, region);
        let renewal = users.lease("login").keep_alive().try_now();
        assert_eq!(renewal == Err(PublishError::NoLease), has_ended, "{reason} from {region:?}");
    }
}
