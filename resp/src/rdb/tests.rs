//! Damaged payloads, and the encodings that the differential test's Redis no longer writes.

use super::{CRC, dump, fuzz};
use crate::command::testing::Session;

fn restore(session: &mut Session, body: &[u8]) -> String {
    let checked = [body, &[9, 0]].concat();
    let payload = [&checked[..], &CRC.checksum(&checked).to_le_bytes()].concat();
    session.run_args(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"])
}

#[test]
fn ziplists_and_text_scores_are_read() {
    let ziplist = b"\x17\x17\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf3\x02\x01b\x03\xc0\x18\xfc\xff";
    let mut session = Session::new();
    for (head, query, expected) in [
        (&[10][..], "LRANGE k 0 -1", "*4 $1 a $1 2 $1 b $5 -1000"),
        (&[14, 1], "LLEN k", ":4"),
        (&[12], "ZRANGE k 0 -1", "*2 $1 b $1 a"),
        (&[13], "HGET k b", "$5 -1000"),
    ] {
        assert_eq!(restore(&mut session, &[head, ziplist].concat()), "+OK");
        assert_eq!(session.run(query), expected);
    }
    assert_eq!(restore(&mut session, b"\x03\x02\x01a\x031.5\x01b\xff"), "+OK");
    assert_eq!(session.run("ZMSCORE k a b"), "*2 $3 1.5 $4 -inf");
}

#[test]
fn damaged_payload_is_refused_and_changes_nothing() {
    let mut session = Session::new();
    let setup = "SET k old;HSET h a 1 b 2;ZADD z 1 a 2 b;XADD s 1 f v;XADD s 2 g w;\
        XGROUP CREATE s g 0;XREADGROUP GROUP g c STREAMS s >";
    setup.split(';').for_each(|line| drop(session.run(line)));
    for key in [b"k", b"h", b"z", b"s"] {
        let payload = dump(session.keys.value(key).unwrap());
        let body_len = payload.len() - 10;
        for (index, bit) in (0..body_len).flat_map(|index| (0..8).map(move |bit| (index, bit))) {
            let mut damaged = payload.clone();
            damaged[index] ^= 1 << bit;
            let reply = session.run_args(&[b"RESTORE", b"k", b"0", &damaged, b"REPLACE"]);
            assert_eq!(reply, "-ERR DUMP payload version or checksum are wrong");
            assert_eq!(restore(&mut session, &payload[..index]), "-ERR Bad data format");
            fuzz(&damaged[..body_len]);
        }
    }
    assert!(restore(&mut session, b"\0\xc3\x01\x80\x7f\0\0\0\0").contains("too large"));
    assert!(restore(&mut session, b"\x18\0").contains("fields with a TTL"));
    assert_eq!(session.run("GET k"), "$3 old");
}

#[test]
fn listpack_trailer_must_match_its_item() {
    let mut session = Session::new();
    assert_eq!(restore(&mut session, b"\x14\x0a\x0a\0\0\0\x01\0\x81a\x02\xff"), "+OK");
    let reply = restore(&mut session, b"\x14\x0a\x0a\0\0\0\x01\0\x81a\x03\xff");
    assert_eq!(reply, "-ERR Bad data format");
}

#[test]
fn entries_read_is_estimated_for_a_stream_of_redis_6() {
    // Redis 6.2 wrote this for the entries 1-0 and 2-0, and a group that has read both.
    let body =
        b"\x0f\x01\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0((\0\0\0\x0f\0\x02\x01\0\x01\x01\x01\
        \x81f\x02\0\x01\x02\x01\0\x01\0\x01\x81v\x02\x04\x01\x02\x01\x01\x01\0\x01\x81v\x02\x04\x01\
        \xff\x02\x02\0\x01\x01g\x02\0\0\0";
    let mut session = Session::new();
    assert_eq!(restore(&mut session, body), "+OK");
    session.run("XADD k 3 f v");
    let groups = session.run("XINFO GROUPS k");
    assert!(groups.ends_with("entries-read :2 $3 lag :1"), "{groups}");
}
