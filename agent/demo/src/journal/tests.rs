//! Tests of the delivery checker, using truncated journals and injected faults.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::file::{KIND_APPLIED, encode_words};
use super::*;

const A: Origin = Origin { peer: 0xa, boot: 1 };
const B: Origin = Origin { peer: 0xb, boot: 1 };

/// Returns the key hash of record `seq` in any test stream. Adjacent records have different hashes.
fn hash(seq: u64) -> u64 {
    seq.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns the publish time of record `seq`. [`apply`] applies it 7 ns later.
fn called_at(seq: u64) -> u64 {
    seq * 100
}

fn publish(ledger: &mut Ledger, process: LifeId, origin: Origin, count: u64) {
    for seq in 1..=count {
        let call = Published { hash: hash(seq), called_at: called_at(seq) };
        ledger.published(process, origin, call);
    }
}

fn apply(
    ledger: &mut Ledger,
    process: LifeId,
    origin: Origin,
    seqs: impl IntoIterator<Item = u64>,
) {
    for first_seq in seqs {
        let at = called_at(first_seq) + 7;
        let hashes = vec![hash(first_seq)];
        ledger.observed(process, Observed::Applied { origin, first_seq, at, hashes });
    }
}

/// Returns a ledger of three processes, all of which have applied 200 records of the first.
fn healthy() -> (Ledger, [LifeId; 3]) {
    let mut ledger = Ledger::default();
    let processes = ["a", "b", "c"].map(|name| ledger.add(name, Owed::Everything));
    publish(&mut ledger, processes[0], A, 200);
    for process in processes {
        apply(&mut ledger, process, A, 1..=200);
    }
    (ledger, processes)
}

fn observations(tail: &mut Tail) -> Vec<Observed> {
    let mut all = Vec::new();
    tail.observed(|observed| all.push(observed)).unwrap();
    all
}

fn publications(tail: &mut Tail) -> Vec<(Origin, Published)> {
    let mut all = Vec::new();
    tail.published(|origin, published| all.push((origin, published))).unwrap();
    all
}

#[test]
fn applied_journal_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("applied");
    let mut tail = Tail::new(path.clone());
    assert_eq!(observations(&mut tail), [], "the file need not exist yet");

    let mut writer = AppliedWriter::create(&path).unwrap();
    writer.applied(A, 5, 1_000, &[7, 8, 9]).unwrap();
    writer.skipped(A, 8..8).unwrap();
    writer.skipped(A, 8..10).unwrap();
    writer.flushed().unwrap();
    writer.lagged(12).unwrap();
    assert_eq!(observations(&mut tail), [], "entries are buffered until a flush");
    writer.flush(1_500).unwrap();
    let applied = Observed::Applied { origin: A, first_seq: 5, at: 1_000, hashes: vec![7, 8, 9] };
    let skipped = Observed::Skipped { origin: A, seqs: 8..10 };
    assert_eq!(
        observations(&mut tail),
        [applied, skipped, Observed::Flushed, Observed::Lagged(12), Observed::UpTo(1_500)]
    );
    assert_eq!(observations(&mut tail), [], "entries are returned only once");
}

#[test]
fn published_entries_are_readable_immediately() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("published");
    let mut writer = PublishedWriter::create(&path, B).unwrap();
    let mut tail = Tail::new(path);
    for seq in 1..=3 {
        let call = Published { hash: hash(seq), called_at: called_at(seq) };
        writer.record(call).unwrap();
        assert_eq!(publications(&mut tail), [(B, call)]);
    }
}

#[test]
fn tail_resumes_after_truncation_at_any_offset() {
    let dir = tempfile::tempdir().unwrap();
    let complete = dir.path().join("whole");
    let mut writer = AppliedWriter::create(&complete).unwrap();
    writer.applied(A, 1, 10, &[1, 2]).unwrap();
    writer.applied(A, 3, 20, &[3]).unwrap();
    writer.flush(30).unwrap();
    let bytes = fs::read(&complete).unwrap();
    let expected = observations(&mut Tail::new(complete));
    assert_eq!(expected.len(), 3);

    for cut in 0..bytes.len() {
        let path = dir.path().join(format!("cut-{cut}"));
        fs::write(&path, &bytes[..cut]).unwrap();
        let mut tail = Tail::new(path.clone());
        let mut seen = observations(&mut tail);
        assert!(seen.len() < expected.len());
        assert_eq!(seen[..], expected[..seen.len()]);
        append(&path, &bytes[cut..]);
        seen.extend(observations(&mut tail));
        assert_eq!(seen, expected, "cut at {cut}");
    }
}

#[test]
fn tail_withholds_partial_published_entry() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("published");
    let mut writer = PublishedWriter::create(&path, A).unwrap();
    writer.record(Published { hash: 1, called_at: 2 }).unwrap();
    append(&path, &[0xff; 9]);
    let mut tail = Tail::new(path);
    assert_eq!(publications(&mut tail).len(), 1);
}

#[test]
fn tail_rejects_wrong_magic_and_oversized_block() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("published");
    PublishedWriter::create(&path, A).unwrap();
    let error = Tail::new(path).observed(|_| {}).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);

    let path = dir.path().join("huge");
    AppliedWriter::create(&path).unwrap();
    append(&path, &encode_words(&[KIND_APPLIED, u64::MAX, 0, 0, 1, 0]));
    assert!(Tail::new(path).observed(|_| {}).is_err(), "the block is too long");
}

fn append(path: &Path, bytes: &[u8]) {
    File::options().append(true).open(path).unwrap().write_all(bytes).unwrap();
}

#[test]
fn complete_delivery_reports_no_loss() {
    let (mut ledger, processes) = healthy();
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.lost, verdict.untold), (200, 0, 0));
    assert_eq!((verdict.wrong(), verdict.duplicates(), verdict.lagged()), (0, 0, 0));
    let applied: Vec<u64> = verdict.lives.iter().map(|process| process.applied).collect();
    assert_eq!(applied, [0, 200, 200], "own records are not counted as applied");
    assert_eq!(ledger.latencies(processes[1]), [7; 200]);
    assert!(ledger.latencies(processes[1]).is_empty(), "latencies are returned only once");
    assert!(ledger.latencies(processes[0]).is_empty(), "own records have no latency");
}

#[test]
fn injected_loss_is_detected() {
    let mut ledger = Ledger::default();
    let [a, b, c] = ["a", "b", "c"].map(|name| ledger.add(name, Owed::Everything));
    publish(&mut ledger, a, A, 200);
    apply(&mut ledger, b, A, (1..=200).filter(|seq| ![64, 65, 200].contains(seq)));
    apply(&mut ledger, c, A, 1..=200);
    let verdict = ledger.verdict();
    assert_eq!(verdict.lost, 3);
    assert_eq!((verdict.lives[1].missing, verdict.lives[2].missing), (3, 0));
    let example_seqs: Vec<u64> = verdict.examples.iter().map(|(_, _, seq)| *seq).collect();
    assert_eq!(example_seqs, [64, 65, 200]);

    apply(&mut ledger, b, A, [64, 65, 200]);
    assert_eq!(ledger.verdict().lost, 0, "the loss was repaired");
}

/// Returns a ledger in which the first of three processes has made calls for records 3, 4 and 7.
fn with_intents() -> (Ledger, [LifeId; 3]) {
    let mut ledger = Ledger::default();
    let processes = ["a", "b", "c"].map(|name| ledger.add(name, Owed::Everything));
    for seq in [3, 4, 7] {
        ledger.published(processes[0], A, Published { hash: hash(seq), called_at: called_at(seq) });
    }
    (ledger, processes)
}

#[test]
fn skipped_records_are_not_matched_with_calls() {
    let (mut ledger, [_, b, c]) = with_intents();
    apply(&mut ledger, b, A, [3, 4, 7]);
    apply(&mut ledger, c, A, [3, 7]);
    assert_eq!(ledger.verdict().wrong(), 0, "the earlier records are still unknown");

    for seqs in [1..3, 5..7, 8..9] {
        ledger.observed(b, Observed::Skipped { origin: A, seqs });
    }
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.wrong()), (3, 0));
    assert_eq!(verdict.examples, [("c".to_owned(), A, 4)]);
    assert_eq!(ledger.latencies(b), [7; 3]);

    apply(&mut ledger, c, A, [5]);
    assert_eq!(ledger.verdict().wrong(), 1, "an intent was applied as an invalidation");
}

#[test]
fn skipped_records_do_not_stand_in_for_a_lost_call() {
    let (mut ledger, [a, b, c]) = with_intents();
    for process in [b, c] {
        apply(&mut ledger, process, A, [3, 4]);
        for seqs in [1..3, 5..7, 8..9] {
            ledger.observed(process, Observed::Skipped { origin: A, seqs });
        }
    }
    assert_eq!(ledger.verdict().lost, 2);

    ledger.killed(a);
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.lost, verdict.untold), (3, 0, 1));
}

#[test]
fn record_of_live_publisher_is_required_even_if_never_applied() {
    let (mut ledger, [a, ..]) = healthy();
    ledger.published(a, A, Published { hash: 1, called_at: 1_000_000 });
    assert_eq!(ledger.verdict().lost, 2);
}

#[test]
fn record_of_killed_publisher_is_required_only_if_a_survivor_applied_it() {
    let mut ledger = Ledger::default();
    let [a, b, c] = ["a", "b", "c"].map(|name| ledger.add(name, Owed::Everything));
    publish(&mut ledger, a, A, 10);
    // Records that only the killed publisher applied do not count as delivered.
    apply(&mut ledger, a, A, 1..=10);
    apply(&mut ledger, b, A, 1..=8);
    apply(&mut ledger, c, A, 1..=6);
    ledger.killed(a);
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.untold, verdict.lost), (10, 2, 2));
    assert_eq!(verdict.lives[2].missing, 2);

    apply(&mut ledger, c, A, [7, 8]);
    assert_eq!(ledger.verdict().lost, 0);
}

#[test]
fn killed_publisher_may_have_one_unjournalled_record() {
    let (mut ledger, [a, b, c]) = healthy();
    ledger.killed(a);
    apply(&mut ledger, b, A, [201]);
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.lost, verdict.wrong()), (201, 1, 0));
    apply(&mut ledger, c, A, [201]);
    assert_eq!(ledger.verdict().lost, 0);

    apply(&mut ledger, b, A, [202]);
    apply(&mut ledger, c, A, [202]);
    assert_eq!(ledger.verdict().wrong(), 2, "a kill explains only one unjournalled record");
}

#[test]
fn killed_process_is_not_required_to_apply_records() {
    let (mut ledger, [a, _, c]) = healthy();
    ledger.killed(c);
    for _ in 0..5 {
        ledger.published(a, A, Published { hash: 0, called_at: 50_000 });
    }
    let verdict = ledger.verdict();
    assert_eq!((verdict.lives[1].missing, verdict.lives[2].missing), (5, 0));
}

#[test]
fn late_joiner_must_apply_only_records_published_after_joining() {
    let (mut ledger, _) = healthy();
    let late = ledger.add("d", Owed::FromJoin);
    apply(&mut ledger, late, A, 120..=149);
    let before = ledger.verdict().lives[3].clone();
    assert_eq!((before.missing, before.before_join), (0, 170), "the process has not joined yet");
    assert!(ledger.latencies(late).is_empty(), "no latencies before joining");

    ledger.joined(late, called_at(141));
    let verdict = ledger.verdict();
    assert_eq!((verdict.lost, verdict.lives[3].missing), (51, 51));
    assert_eq!(verdict.lives[3].before_join, 119);
    assert_eq!(ledger.latencies(late).len(), 9, "141 to 149");

    apply(&mut ledger, late, A, 150..=200);
    assert_eq!(ledger.verdict().lost, 0);
}

#[test]
fn restarted_peer_has_a_separate_stream() {
    let (mut ledger, [a, b, c]) = healthy();
    ledger.killed(a);
    let restarted = ledger.add("a", Owed::FromJoin);
    ledger.joined(restarted, called_at(200) + 1);
    let second = Origin { boot: 2, ..A };
    publish(&mut ledger, restarted, second, 3);
    apply(&mut ledger, b, second, 1..=3);
    apply(&mut ledger, c, second, 1..=2);
    let verdict = ledger.verdict();
    assert_eq!((verdict.published, verdict.lost, verdict.untold), (203, 1, 0));
    assert_eq!(verdict.lives[3].before_join, 200);
}

#[test]
fn duplicate_and_unpublished_records_are_counted() {
    let (mut ledger, [_, b, c]) = healthy();
    apply(&mut ledger, b, A, [5]);
    assert_eq!(ledger.verdict().duplicates(), 1);

    let applied_event = |origin, first_seq, hash, at| Observed::Applied {
        origin,
        first_seq,
        at,
        hashes: vec![hash],
    };
    ledger.observed(c, applied_event(A, 0, 0, 1));
    ledger.observed(c, applied_event(A, u64::MAX, 0, 1));
    assert_eq!(ledger.verdict().wrong(), 2, "sequence numbers out of range");
    ledger.observed(c, applied_event(B, 1, 0, 1));
    assert_eq!(ledger.verdict().wrong(), 3, "unknown stream");
    ledger.observed(c, applied_event(A, 201, 0, 1));
    assert_eq!(ledger.verdict().wrong(), 4, "unpublished record");
}

#[test]
fn mismatched_key_or_time_counts_as_wrong() {
    let mut ledger = Ledger::default();
    let [a, b] = ["a", "b"].map(|name| ledger.add(name, Owed::Everything));
    publish(&mut ledger, a, A, 3);
    apply(&mut ledger, b, A, [1]);
    let wrong_key =
        Observed::Applied { origin: A, first_seq: 2, at: called_at(2), hashes: vec![hash(9)] };
    ledger.observed(b, wrong_key);
    let too_early =
        Observed::Applied { origin: A, first_seq: 3, at: called_at(3) - 1, hashes: vec![hash(3)] };
    ledger.observed(b, too_early);
    let verdict = ledger.verdict();
    assert_eq!((verdict.wrong(), verdict.lost), (2, 0));
    assert_eq!(ledger.latencies(b).len(), 1);
}

#[test]
fn verdict_is_independent_of_journal_order() {
    let mut ledger = Ledger::default();
    let [a, b] = ["a", "b"].map(|name| ledger.add(name, Owed::Everything));
    apply(&mut ledger, b, A, (1..=100).rev());
    publish(&mut ledger, a, A, 100);
    let verdict = ledger.verdict();
    assert_eq!((verdict.lost, verdict.wrong(), verdict.duplicates()), (0, 0, 0));
    assert_eq!(ledger.latencies(b).len(), 100);
}

#[test]
fn behind_counts_only_records_published_before_last_flush() {
    let mut ledger = Ledger::default();
    let [a, b] = ["a", "b"].map(|name| ledger.add(name, Owed::Everything));
    publish(&mut ledger, a, A, 100);
    apply(&mut ledger, b, A, 1..=50);
    assert_eq!(ledger.verdict().lives[1].behind, 0, "the journal was never flushed");
    ledger.observed(b, Observed::UpTo(called_at(60) + 1));
    let process = ledger.verdict().lives[1].clone();
    assert_eq!((process.behind, process.missing), (10, 50));
}

#[test]
fn watcher_lag_and_flushes_are_reported() {
    let (mut ledger, [_, b, _]) = healthy();
    ledger.observed(b, Observed::Lagged(4));
    ledger.observed(b, Observed::Flushed);
    let verdict = ledger.verdict();
    assert_eq!((verdict.lagged(), verdict.lives[1].flushes), (4, 1));
}
