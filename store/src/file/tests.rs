//! Tests of the expiry index, and of cancelled writes.

use std::path::Path;
use std::task::{Context, Waker};
use std::time::Duration;

use fjall::{Database, KeyspaceCreateOptions};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::FileStore;
use super::engine::{Engine, KEY_BYTES_MAX, SweepCursor};
use crate::store::{Change, Store as _, Stored};

const EXPIRED: Option<Duration> = Some(Duration::ZERO);
const LIVE: Option<Duration> = Some(Duration::from_secs(86_400));

fn put(key: impl Into<Vec<u8>>, ttl: Option<Duration>) -> Change {
    Change { key: key.into(), value: Some(Stored { bytes: vec![1], codec: "raw".into(), ttl }) }
}

/// Sweeps to the end, and returns the number of rows examined.
fn sweep(engine: &Engine, cursor: &mut SweepCursor) -> usize {
    let steps = std::iter::repeat_with(|| engine.sweep_step(cursor).expect("a working disk"));
    steps.take_while(|examined| *examined > 0).sum()
}

/// Returns the number of rows and of index entries, without the version.
fn counts(folder: &Path) -> [usize; 2] {
    let database = Database::builder(folder).open().expect("a closed database");
    let keyspace = |name| {
        database.keyspace(name, KeyspaceCreateOptions::default).expect("the keyspace exists")
    };
    let [rows, index] = ["values", "expiry"].map(|name| keyspace(name).len().expect("a length"));
    [rows, index - 1]
}

#[test]
fn sweep_examines_only_expired_rows() {
    let folder = tempfile::tempdir().expect("a directory");
    let (engine, mut cursor) =
        (Engine::open(folder.path()).expect("an empty directory"), SweepCursor::default());
    let write = |changes: &[Change], cursor: &mut _| {
        engine.write(changes, cursor).expect("the write succeeds")
    };
    let rows = (0..4_500).map(|n| put(format!("{n}"), [EXPIRED, LIVE, None][n % 3]));
    write(&rows.collect::<Vec<_>>(), &mut cursor);
    let delete = Change { key: "6".into(), value: None };
    write(&[put("0", None), put("3", LIVE), put("1", LIVE), delete], &mut cursor);
    assert_eq!(sweep(&engine, &mut cursor), 1_497);
    assert_eq!(sweep(&engine, &mut cursor), 0);
    write(&[put(vec![1; KEY_BYTES_MAX], EXPIRED)], &mut cursor);
    assert_eq!(sweep(&engine, &mut cursor), 1);
    drop(engine);
    assert_eq!(counts(folder.path()), [3_002, 1_501]);
}

#[test]
fn sweep_indexes_an_unversioned_store_once() {
    let folder = tempfile::tempdir().expect("a directory");
    let write_unindexed = |rows: &[(String, u64)]| {
        let database = Database::builder(&folder).open().expect("a closed database");
        let values = database.keyspace("values", KeyspaceCreateOptions::default).expect("rows");
        for (key, expires_at) in rows {
            values
                .insert(key, [&expires_at.to_le_bytes()[..], b"\x03raw1"].concat())
                .expect("the write succeeds");
        }
    };
    let open_and_sweep =
        || sweep(&Engine::open(folder.path()).expect("a store"), &mut SweepCursor::default());
    let rows = (0..1_500).map(|n| (format!("{n}"), [1, 1 << 45, u64::MAX][n % 3]));
    write_unindexed(&rows.collect::<Vec<_>>());
    open_and_sweep();
    assert_eq!(counts(folder.path()), [1_000, 500]);
    assert_eq!(open_and_sweep(), 0);

    // After a downgrade, the older version overwrites a row without updating its index entry.
    let engine = Engine::open(folder.path()).expect("a store");
    engine.write(&[put("new", EXPIRED)], &mut SweepCursor::default()).expect("the write succeeds");
    drop(engine);
    write_unindexed(&[("new".into(), u64::MAX)]);
    assert_eq!(open_and_sweep(), 1);
    assert_eq!(counts(folder.path()), [1_001, 500]);
}

#[test]
fn cancelled_write_does_not_start_when_a_thread_becomes_free() {
    let folder = tempfile::tempdir().expect("a directory");
    let store = FileStore::open(folder.path()).expect("an empty directory");
    let runtime = Builder::new_current_thread().max_blocking_threads(1).build();
    runtime.expect("a runtime").block_on(async {
        let (release, released) = oneshot::channel::<()>();
        spawn_blocking(move || released.blocking_recv());
        let changes = [put("k", None)];
        let mut write = Box::pin(store.write(&changes));
        assert!(write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(write);
        drop(release);
        store.settle_writes().await.expect("a working disk");
        assert_eq!(store.get_many(&[b"k"]).await.expect("a working disk"), [None]);
    });
}
