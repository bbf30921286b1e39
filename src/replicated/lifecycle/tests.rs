//! The effect of every event in every phase.

use super::*;

fn event(name: &str) -> Event {
    let at = Instant::from_nanos(1_000);
    let now = Now { at, ..Now::default() };
    match name {
        "opened" => Event::Opened,
        "alone" => Event::OpenedAlone(now),
        "compared" => Event::Compared(7),
        "source" => Event::FoundSource,
        "behind" => Event::FellBehind { last_version: 7, now: at },
        "overdue" => Event::Overdue,
        "resumed" => Event::Resumed(at),
        "copied" => Event::Copied(at),
        "limit" => Event::Failed(Failure::LimitTooLow { peer: String::new(), limit: 1 }),
        "refusal" => Event::Failed(Failure::Refused("reason".into())),
        _ => panic!("unknown event {name}"),
    }
}

fn after(events: &str) -> Lifecycle {
    let mut lifecycle = Lifecycle::new(false, Inheritance::default());
    events.split_whitespace().for_each(|name| lifecycle.handle(event(name)));
    lifecycle
}

fn phase_after(events: &str) -> &'static str {
    let lifecycle = after(events);
    match (lifecycle.state(), lifecycle.provisional().is_some()) {
        (SyncState::Syncing, false) => "syncing",
        (SyncState::Synced(Hold::None), false) => "synced",
        (SyncState::Synced(Hold::None), true) => "lone",
        (SyncState::Synced(Hold::Wait), true) => "waits",
        (SyncState::Synced(Hold::Refuse), true) => "late",
        (SyncState::Failed(Failure::Refused(_)), false) => "refused",
        (SyncState::Failed(_), false) => "failed",
        other => panic!("impossible state {other:?}"),
    }
}

#[test]
fn each_event_leads_from_each_phase_to_its_successor() {
    let events = "opened  alone   behind  overdue resumed copied  limit   refusal";
    for (expected, history) in [
        ("        synced  lone    syncing syncing syncing syncing failed  refused", ""),
        ("        synced  synced  synced  synced  synced  synced  synced  refused", "opened"),
        ("        lone    lone    waits   lone    lone    synced  lone    refused", "alone"),
        ("        waits   waits   waits   late    lone    synced  waits   refused", "alone behind"),
        (
            "     late    late    late    late    lone    synced  late    refused",
            "alone behind overdue",
        ),
        ("        failed  failed  failed  failed  failed  failed  failed  refused", "limit"),
        ("        refused refused refused refused refused refused refused refused", "refusal"),
    ] {
        let found = events.split_whitespace().map(|it| phase_after(&format!("{history} {it}")));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected.split_whitespace()), "{history}");
        assert_eq!(phase_after(&format!("{history} compared source")), phase_after(history));
        assert_eq!(
            after(&format!("{history} source")).has_found_source(),
            history.contains("behind")
        );
    }
}

#[test]
fn write_from_before_the_end_of_a_copy_stays_provisional() {
    for end in ["resumed", "copied"] {
        let mut lifecycle = after("compared alone behind");
        assert_eq!(lifecycle.next_version(false), Some(8));
        lifecycle.handle(event(end));
        let versions = [999, 1_000].map(|at| lifecycle.outdated_version(Duration::from_nanos(at)));
        assert_eq!(versions, [Some(9), None]);
    }
    assert_eq!(after("alone copied").outdated_version(Duration::ZERO), None);
}
