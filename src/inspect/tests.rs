//! Tests of the encoding and of the recorder.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::message::{decode, decode_response, encode_response};
use super::recorder::Recorder;
use super::{Counters, InspectError, Summary};
use crate::view::{Member, MemberState, Severity};

#[test]
fn response_from_a_later_release_keeps_its_known_fields() {
    let later = serde_json::json!({"name": "a", "added": [1, {"x": null}],
        "findings": [{"code": "new", "severity": "fatal", "added": 1}]});
    let summary: Summary = decode_response(&encode_response(&later)).unwrap();
    assert_eq!((&*summary.name, summary.findings[0].severity), ("a", Severity::Warning));
}

#[test]
fn response_in_the_first_format_is_readable() {
    let bytes = b"\x02\x83\xa4name\xa1a\xa8counters\x81\xa6issued\x07\
                  \xa8findings\x91\x81\xa8severity\xa4info";
    let summary: Summary = decode_response(bytes).unwrap();
    assert_eq!((summary.counters.issued, summary.findings[0].severity), (7, Severity::Info));
    assert_eq!(decode_response(&encode_response(&summary)), Ok(summary));
}

#[test]
fn status_bytes_and_malformed_responses_are_errors() {
    let nested = [&b"\x02\x81\xa1x"[..], &[0x91; 100_000]].concat();
    let huge_list = b"\x02\x81\xa6caches\xdd\xff\xff\xff\xff";
    for (bytes, error) in [
        (&[0][..], InspectError::Unsupported),
        (&[1], InspectError::Busy),
        (&[], InspectError::Malformed),
        (&nested, InspectError::Malformed),
        (huge_list, InspectError::Malformed),
    ] {
        assert_eq!(decode_response::<Summary>(bytes), Err(error));
    }
}

proptest! {
    #[test]
    fn damaged_summary_is_rejected_or_round_trips(edits: Vec<(prop::sample::Index, u8)>) {
        let summary = Summary { caches: vec![super::CacheSummary::default()], ..Summary::default() };
        let mut bytes = encode_response(&summary).split_off(1);
        edits.iter().take(3).for_each(|(index, byte)| *index.get_mut(&mut bytes) = *byte);
        if let Some(summary) = decode::<Summary>(&bytes) {
            prop_assert_eq!(decode_response(&encode_response(&summary)), Ok(summary));
        }
    }
}

fn member(name: &str, boot: u64, state: MemberState) -> Member {
    Member {
        name: name.to_owned(),
        addr: ([127, 0, 0, 1], 1).into(),
        region: String::new(),
        zone: String::new(),
        boot,
        state,
        is_self: name == "a",
        round_trip_us: 0,
        facts: BTreeMap::new(),
    }
}

#[test]
fn recorder_keeps_member_events_through_steady_repairs() {
    use MemberState::{Alive, Down, Left, Suspect};
    let (mut recorder, start) = (Recorder::default(), Instant::now());
    let own = || member("a", 1, Alive);
    for (boot, state) in [(1, Alive), (1, Alive), (1, Suspect), (1, Down), (2, Alive), (2, Left)] {
        recorder.observe_members(start, &[own(), member("b", boot, state)]);
    }
    recorder.observe_members(start, &[own()]);
    recorder.observe_members(start, &[own(), member("b", 3, Alive)]);
    let at = |index: u64| start + Duration::from_secs(5 * index);
    for index in 1..=100 {
        recorder.sample(at(index), 2, None, Counters { repairs: 3 * index, ..Counters::default() });
    }
    let events = recorder.events(at(100), Duration::MAX);
    let kinds = Vec::from_iter(events.iter().map(|event| &*event.kind));
    assert_eq!(kinds[..6], ["joined", "suspect", "down", "restarted", "left", "joined"]);
    assert_eq!((&kinds[6..], events[6].count), (&["repair"; 16][..], 3));
    assert_eq!(recorder.events(at(100), Duration::from_secs(5)).len(), 2);
    let history = recorder.history(at(100));
    assert_eq!((history.len(), history[0].age_ms, history[60].age_ms), (61, 300_000, 0));
}

#[test]
fn horizon_that_waits_for_over_30_seconds_is_a_finding() {
    use crate::view::HorizonPolicy::{Available, Strict};
    let is_reported = |(policy, seconds)| {
        let (age, held_back_by) = (Some(Duration::from_secs(seconds)), Some("b".to_owned()));
        let horizon =
            crate::view::HorizonStatus { age, policy, held_back_by, among_reachable: false };
        super::summary::stalled(&horizon, &crate::view::View::default()).is_some()
    };
    assert_eq!([(Strict, 31), (Strict, 30), (Available, 31)].map(is_reported), [true, false, true]);
}
