//! Files written by each release open with their full contents.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use tempfile::TempDir;
use weft::cache::RestoreError;
use weft::codec::Postcard;
use weft::replicated::ReplicatedBuilder;
use weft::{Codec, ConsistencyToken, Cursor, Json, Mesh, Raw, Replicated};
use weft_store::{FileStore, SqlStore, Store};

const RELEASES: [&str; 2] = ["b31bfee", "fc357ba"];

/// A standalone mesh of the fixtures' cluster, and a directory for copies of them.
struct Release {
    name: &'static str,
    mesh: Mesh,
    directory: TempDir,
}

impl Release {
    async fn new(name: &'static str) -> Self {
        let mesh = Mesh::standalone("shop").start().await.expect("no network is needed");
        Self { name, mesh, directory: tempfile::tempdir().expect("a directory") }
    }

    fn copy(&self, name: &str) -> PathBuf {
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join(self.name).join(name);
        let to = self.directory.path().join(from.file_name().expect("a file"));
        std::fs::copy(from, &to).expect("the fixture exists");
        to
    }

    fn snapshot<V>(&self, file: &str, codec: impl Codec<V>) -> ReplicatedBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let path = self.copy(file);
        let namespace = path.file_stem().and_then(|stem| stem.to_str()).expect("a name");
        self.mesh.replicated(namespace, codec).restore(&path)
    }
}

/// Asserts that `values` contains exactly `expected`.
fn assert_contains_exactly<V>(values: &Replicated<V>, expected: &[(&[u8], V)])
where
    V: Clone + Send + Sync + PartialEq + std::fmt::Debug + 'static,
{
    for (key, value) in expected {
        assert_eq!(values.get(key).expect("the value decodes").as_ref(), Some(value), "{key:?}");
    }
    assert_eq!(values.scan("").count(), expected.len());
}

#[tokio::test]
async fn snapshots_keep_values_tags_and_deletions() {
    let release = Release::new("b31bfee").await;
    let plain = release.snapshot::<String>("plain.held", Raw).open().await.unwrap();
    let expected: [(&[u8], &str); 5] = [
        (b"ann", "3 apples"),
        ("zoë".as_bytes(), "Grüße 東京"),
        (b"empty", ""),
        (b"bob", "tagged"),
        (b"\xff\0", "binary key"),
    ];
    assert_contains_exactly(&plain, &expected.map(|(key, value)| (key, value.to_owned())));
    assert_eq!(plain.meta("bob").unwrap().unwrap().tags, [b"staff"]);

    let carts = release.snapshot::<Vec<u8>>("held-dir/carts.held", Raw).open().await.unwrap();
    let expected: [(&[u8], &[u8]); 3] =
        [(b"ann", b"3 apples"), (b"bob", b"1 pear"), (b"bytes", b"\0\xff\n")];
    assert_contains_exactly(&carts, &expected.map(|(key, value)| (key, value.to_vec())));

    let large = release.snapshot::<Vec<u8>>("large.held", Raw).open().await.unwrap();
    assert_contains_exactly(&large, &[(b"blob", (0..251).cycle().take(150_000).collect())]);
}

#[tokio::test]
async fn snapshots_keep_merged_values() {
    let release = Release::new("b31bfee").await;
    let fold = release.snapshot("fold.held", Raw).fold("sum", |old: u64, new| old + new);
    assert_contains_exactly(&fold.open().await.unwrap(), &[(b"home", 42), (b"about", 7)]);
    let join = release.snapshot("join.held", Raw).join("max", |a: u64, b| a.max(b));
    assert_contains_exactly(&join.open().await.unwrap(), &[(b"score", 9)]);
}

#[tokio::test]
async fn snapshots_keep_serde_values() {
    let release = Release::new("b31bfee").await;
    for builder in
        [release.snapshot("json.held", Json), release.snapshot("postcard.held", Postcard)]
    {
        assert_contains_exactly(
            &builder.open().await.unwrap(),
            &[(b"ann", ("Ann".to_owned(), 36_u32))],
        );
    }
}

/// Restoring needs a peer of the mesh that saved the file, so this reads only the header. The
/// library's `released_saved_cache_keeps_its_entries` test reads the entries.
#[tokio::test]
async fn saved_cache_has_a_readable_header() {
    for name in RELEASES {
        let release = Release::new(name).await;
        let users = release.mesh.cache::<String>("users").unwrap();
        let restored = users.restore_from(release.copy("users.cache"), Raw).await;
        assert!(matches!(restored, Err(RestoreError::NotResumed)), "{restored:?}");
    }
}

/// `deadline_ms` is the Unix time that the row `expiring` has in the fixture.
async fn assert_rows(release: &Release, store: impl Store, deadline_ms: u128) {
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).expect("a set clock").as_millis();
    let before_ms = now_ms();
    let page = store.scan(b"", None, 100).await.expect("the store is readable");
    let rows: Vec<_> = page.entries.iter().map(|(key, row)| (&key[..], &row.bytes[..])).collect();
    let expected: &[(&[u8], &[u8])] = match release.name {
        "b31bfee" => &[
            (b"7f3a", b"ann"),
            ("zoë".as_bytes(), "Grüße 東京".as_bytes()),
            (b"\xff\0", b"binary key"),
        ],
        _ => &[(b"7f3a", b"ann"), (b"expiring", b"v")],
    };
    assert_eq!(rows, expected);
    for (key, row) in &page.entries {
        assert_eq!(row.codec, Codec::<String>::name(&Raw));
        assert_eq!(row.ttl.is_some(), key == b"expiring");
        if let Some(ttl) = row.ttl {
            // A store reports the time left when it read the row, rounded to a millisecond.
            let read_at_ms = deadline_ms - ttl.as_millis();
            assert!((before_ms - 1..=now_ms() + 1).contains(&read_at_ms), "{ttl:?}");
        }
    }
}

#[tokio::test]
async fn file_store_keeps_its_rows() {
    for name in RELEASES {
        let release = Release::new(name).await;
        let (archive, directory) = (release.copy("file-store.tar.gz"), release.directory.path());
        let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(directory).status();
        assert!(unpacked.unwrap().success());
        let store = FileStore::open(directory.join("file-store")).unwrap();
        assert_rows(&release, store, 4_005_875_053_203).await;
    }
}

#[tokio::test]
async fn sqlite_store_keeps_its_rows() {
    for name in RELEASES {
        let release = Release::new(name).await;
        let url = format!("sqlite://{}", release.copy("store.sqlite").display());
        let pool = sqlx::SqlitePool::connect(&url).await.unwrap();
        let store = SqlStore::sqlite(pool, "sessions").await.unwrap();
        assert_rows(&release, store, 4_005_875_053_221).await;
    }
}

#[test]
fn token_and_cursor_round_trip() {
    let token = include_str!("b31bfee/consistency-token.txt").trim();
    assert_eq!(token.parse::<ConsistencyToken>().unwrap().to_string(), token);
    let cursor = include_str!("b31bfee/cursor.txt").trim();
    assert_eq!(cursor.parse::<Cursor>().unwrap().to_string(), cursor);
}
