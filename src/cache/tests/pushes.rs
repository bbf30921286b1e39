//! Tests of pushed values (write-update).

use std::sync::mpsc;

use weft_cache::sync::DECODES;
use weft_proto::wire::push::PushRecord;

use super::*;

type Names = Cache<Versioned<String>>;

fn names(fixture: &Fixture, codec: impl Codec<String>) -> Names {
    fixture.builder("users").push(codec).build().unwrap()
}

fn named(version: u64, name: &str) -> Versioned<String> {
    Versioned::new(version, name.to_owned())
}

/// Applies a push record as the event loop would, and waits until the value has been decoded.
fn apply_push(names: &Names, payload: &[u8]) {
    let push = PushRecord::read(payload).unwrap();
    let shared = Arc::clone(&names.shared);
    let hash = shared.hash(push.key);
    AnyCache::push(shared, hash, &push, None);
    let (done, is_done) = mpsc::sync_channel(1);
    DECODES.leave(move || done.send(()).unwrap());
    is_done.recv_timeout(TIMEOUT).unwrap();
}

/// The [`Raw`] encoding under a different codec name.
struct RenamedCodec;

impl Codec<String> for RenamedCodec {
    fn name(&self) -> &'static str {
        "other"
    }

    fn encode(&self, value: &String) -> Result<Vec<u8>, CodecError> {
        Raw.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<String, CodecError> {
        Raw.decode(bytes)
    }
}

#[test]
fn pushed_value_replaces_older_version_on_other_peers() {
    let (local, remote) = (Fixture::with_queue(8), Fixture::with_queue(8));
    let (writer, reader) = (names(&local, Raw), names(&remote, Raw));
    let payload = |name| {
        writer.begin_write("ann").try_now().unwrap().insert(named(2, name));
        let record = local.published().pop().unwrap();
        assert_eq!((record.kind, record.hash), (RecordKind::Push, local.record("ann").hash));
        record.text.unwrap()
    };
    let ann = payload("Ann");
    apply_push(&reader, &ann);
    assert_eq!(reader.get("ann"), None, "an uncached key must not be stored");
    assert!(reader.reserve("ann").fill(named(1, "Anna")));
    apply_push(&reader, &ann);
    assert_eq!(reader.get("ann"), Some(named(2, "Ann")));
    // A value that cannot be decoded, or that uses another codec, only invalidates the key.
    let broken = PushRecord { version: 3, value: b"\xff", ..PushRecord::read(&ann).unwrap() };
    apply_push(&reader, &broken.text().unwrap());
    assert_eq!((reader.get("ann"), reader.stats().replaced), (None, 1));
    let (other, plain) = (Fixture::with_queue(8), Fixture::with_queue(8));
    let (other, plain) = (names(&other, RenamedCodec), plain.cache::<Versioned<String>>("users"));
    for cache in [other, plain] {
        assert!(cache.reserve("ann").fill(named(1, "Anna")));
        apply_push(&cache, &ann);
        assert_eq!(cache.get("ann"), None);
    }
}

#[test]
fn unpushable_write_is_published_as_an_invalidation() {
    let fixture = Fixture::with_queue(8);
    let names = names(&fixture, Raw);
    let begin = || names.begin_write("ann").try_now().unwrap();
    let kind = || fixture.published().pop().unwrap().kind;
    begin().insert_with_options(named(1, "Ann"), &EntryOptions::new().tag("staff"));
    assert_eq!(kind(), RecordKind::Key);
    begin().cascade().insert(named(2, "Ann"));
    assert_eq!(kind(), RecordKind::Cascade);
    begin().insert(named(3, &"x".repeat(KEY_BYTES_MAX)));
    assert_eq!(kind(), RecordKind::Key);
    let (overtaken, write) = (begin(), begin());
    write.insert(named(5, "Ann"));
    overtaken.insert(named(4, "Anna"));
    assert_eq!(kind(), RecordKind::Key, "an overtaken write must not be pushed");
    drop(begin());
    assert_eq!(kind(), RecordKind::Key);
}
