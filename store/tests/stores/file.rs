//! `FileStore` with a disk that fails, and with directories that hold other data.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use fjall::{Database, KeyspaceCreateOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use weft_store::{Change, FileStore, Store, StoreError, Stored};

use crate::refusals::{cache_with, survives};

fn put(key: &str, len: usize) -> [Change; 1] {
    let value = Stored { bytes: vec![7; len], codec: "raw".into(), ttl: None };
    [Change { key: key.into(), value: Some(value) }]
}

async fn len(store: &FileStore, key: &str) -> Option<usize> {
    let rows = store.get_many(&[key.as_bytes()]).await.expect("reads work");
    rows[0].as_ref().map(|row| row.bytes.len())
}

fn assert_refused(folder: &Path) {
    let error = FileStore::open(folder).expect_err("the directory contains other data");
    assert!(!error.is_transient(), "{error}");
    assert!(error.to_string().contains("is not a Weft file store"), "{error}");
}

/// Returns `true` in a child process that runs only `test` and survives exceeding its file size
/// limit. The limit applies to the whole process, so it would break the other tests.
fn is_isolated(test: &str) -> bool {
    if env::var_os("WEFT_TEST_ISOLATED").is_some() {
        return true;
    }
    let mut child = Command::new("sh");
    child.args(["-c", r#"trap '' XFSZ; exec "$0" --exact "$1""#]);
    child.arg(env::current_exe().expect("the test binary")).arg(test);
    let output = child.env("WEFT_TEST_ISOLATED", "1").output().expect("a shell");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{report}");
    false
}

fn limit_file_size(bytes: Option<u64>) {
    let maximum = getrlimit(Resource::Fsize).maximum;
    setrlimit(Resource::Fsize, Rlimit { current: bytes.or(maximum), maximum })
        .expect("a soft limit");
}

#[tokio::test]
async fn file_store_recovers_from_a_full_disk() {
    if !is_isolated("file::file_store_recovers_from_a_full_disk") {
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    limit_file_size(Some(0));
    assert!(FileStore::open(&folder).expect_err("creation fails on a full disk").is_transient());
    limit_file_size(None);
    let store = FileStore::open(&folder).expect("a failed creation can be repeated");
    store.write(&put("kept", 10_000)).await.expect("there is space");
    // No byte can be written, and then only a part of each write.
    for limit in [0, 50_000] {
        limit_file_size(Some(limit));
        for _ in 0..3 {
            let result = store.write(&put("retried", 100_000)).await;
            assert!(matches!(result, Err(StoreError::Transient(_))), "{result:?}");
            assert_eq!(len(&store, "kept").await, Some(10_000));
        }
        limit_file_size(None);
        store.clone().write(&put("retried", 5)).await.expect("the store reopens");
    }
    drop(store);
    let store = FileStore::open(&folder).expect("the journal is intact");
    assert_eq!((len(&store, "kept").await, len(&store, "retried").await), (Some(10_000), Some(5)));
}

#[tokio::test]
async fn file_store_keeps_the_key_cached_if_a_write_never_reaches_the_journal() {
    if !is_isolated("file::file_store_keeps_the_key_cached_if_a_write_never_reaches_the_journal") {
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let users = cache_with(FileStore::open(&folder).expect("an empty directory"), "a b").await;
    limit_file_size(Some(0));
    assert!(!survives(&users, "a", "too large").await, "the first attempt used the journal");
    assert!(survives(&users, "b", "too large").await, "the store could not reopen");
}

#[test]
fn file_store_refuses_a_directory_with_other_files() {
    for name in ["notes.txt", "version", "7.jnl"] {
        let folder = tempfile::tempdir().expect("a directory");
        fs::write(folder.path().join(name), "1.2.3").expect("a new file");
        assert_refused(folder.path());
        assert_eq!(
            fs::read_dir(&folder).expect("a directory").count(),
            1,
            "the directory must be unchanged"
        );
    }
}

#[test]
fn file_store_refuses_another_programs_database() {
    for (name, len) in [("orders", 1), ("values", 1), ("values", 200), ("expiry", 1)] {
        let folder = tempfile::tempdir().expect("a directory");
        let open = || Database::builder(&folder).open().expect("a database");
        let rows = |db: &Database| db.keyspace(name, KeyspaceCreateOptions::default).expect("rows");
        rows(&open()).insert("key", "x".repeat(len)).expect("there is space");
        assert_refused(folder.path());
        let database = open();
        assert_eq!((database.keyspace_count(), rows(&database).len().expect("rows")), (1, 1));
    }
}

#[test]
fn file_store_open_errors_are_classified() {
    let folder = tempfile::tempdir().expect("a directory");
    fs::create_dir(folder.path().join("lost+found")).expect("a new directory");
    let _store = FileStore::open(&folder).expect("a new file system counts as empty");
    assert!(FileStore::open(&folder).expect_err("the directory is locked").is_transient());
    assert!(!FileStore::open(folder.path().join("lock")).expect_err("a file").is_transient());
}

#[tokio::test]
async fn file_store_scan_pages_are_bounded_by_bytes() {
    let folder = tempfile::tempdir().expect("a directory");
    let store = FileStore::open(&folder).expect("an empty directory");
    for (key, len) in [("a", 5 << 20), ("b", 3 << 20), ("c", 1), (&"d".repeat(65_535), 3 << 20)] {
        store.write(&put(key, len)).await.expect("there is space");
    }
    let (mut pages, mut from) = (Vec::new(), None);
    loop {
        let page = store.scan(b"", from.as_deref(), 1_000).await.expect("reads work");
        pages.push(page.entries.len());
        let Some(next) = page.next else { break };
        from = Some(next);
    }
    assert_eq!(pages, [1, 2, 1, 0]);
}
