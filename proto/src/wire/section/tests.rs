//! Tests of section encoding: round trips, golden bytes and arbitrary input.

use proptest::prelude::*;

use super::*;
use crate::clock::hlc::Hlc;
use crate::id::{Namespace, Seq};
use crate::key::KeyId;
use crate::limits::{DIGEST_BUCKETS, PULL_RANGES_MAX};
use crate::shards::{ShardSet, Touched};
use crate::wire::batch::Form;

fn origin(n: u64) -> Origin {
    Origin { peer: PeerId(n), boot: Boot(n + 1) }
}

fn only(bytes: &[u8]) -> Section<'_> {
    let mut reader = Reader::new(bytes);
    let section = next(&mut reader).unwrap().unwrap();
    assert!(next(&mut reader).unwrap().is_none());
    section
}

fn ranges() -> impl Strategy<Value = Vec<StreamRange>> {
    prop::collection::vec((any::<u64>(), 1_u64..1_000, 0_u64..1_000), 0..PULL_RANGES_MAX).prop_map(
        |v| {
            v.into_iter()
                .map(|(o, lo, len)| StreamRange {
                    origin: origin(o % 9),
                    lo: Seq(lo),
                    hi: Seq(lo + len),
                })
                .collect()
        },
    )
}

proptest! {
    #[test]
    fn w9_batches_round_trip(own: bool, first in 1_u64..1 << 50, count in 1_u32..4_000, lz4: bool, noted: bool, lo: u64, hi: u64, level in 0_u8..4, tree: bool, body in prop::collection::vec(any::<u8>(), 0..100)) {
        let sender = origin(1);
        let interval = (tree && lo <= hi).then_some(Interval { lo, hi, level });
        let head = BatchHead { origin: if own { sender } else { origin(2) }, first: Seq(first), count, base: Hlc(7), raw_len: 100, form: Form { lz4, noted }, interval };
        let mut out = Vec::new();
        let whole = WholeBatch { head, archive: &body };
        whole.put(sender, &mut out);
        prop_assert_eq!(out.len() % 8, 0);
        prop_assert_eq!(WholeBatch::take(&only(&out), sender).unwrap(), whole);
        let part = Part { offset: 100, whole: 100 + u32::try_from(body.len()).unwrap() };
        out.clear();
        let fragment = Fragment { head, part, bytes: &body };
        fragment.put(sender, &mut out);
        let got = Fragment::take(&only(&out), sender);
        prop_assert_eq!(got.ok(), (!body.is_empty()).then_some(fragment));
    }

    #[test]
    fn w17_pulls_round_trip(nonce: u64, budget: u32, small: bool, ranges in ranges()) {
        let pull = Pull { nonce, budget, small, ranges: ranges.clone() };
        let mut out = Vec::new();
        pull.put(&mut out);
        prop_assert_eq!(Pull::take(&only(&out)).unwrap(), pull);
        let mut gone = ranges;
        let absent = gone.split_off(gone.len() / 2);
        let pulled = Pulled { nonce, gone, absent };
        out.clear();
        pulled.put(&mut out);
        prop_assert_eq!(Pulled::take(&only(&out)).unwrap(), pulled);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        let mut reader = Reader::new(&bytes);
        while let Ok(Some(section)) = next(&mut reader) {
            let _ = WholeBatch::take(&section, origin(1));
            let _ = Fragment::take(&section, origin(1));
            let _ = Heads::take(&section);
            let _ = Ack::take(&section);
            let _ = Pull::take(&section);
            let _ = Pulled::take(&section);
            let _ = Digest::take(&section);
        }
    }
}

#[test]
fn w7_unknown_kinds_are_skipped() {
    let mut out = Vec::new();
    put(&mut out, Kind::Probe, 0, 0, |out| out.extend_from_slice(&[1, 2, 3]));
    out[0] = 200;
    let ack = Ack { boot: Boot(1), applied: Seq(2), highest: Seq(3), buffer: 4, adopted: true };
    ack.put(&mut out);
    let section = only(&out);
    assert_eq!(section.kind, Kind::Ack);
    assert_eq!(Ack::take(&section).unwrap(), ack);
}

#[test]
fn w15_heads_and_w19_digests_round_trip() {
    let heads: Vec<Head> =
        (0..5).map(|n| Head { origin: origin(n), head: Seq(n), floor: Seq(1) }).collect();
    let mut out = Vec::new();
    Heads::new(Heads::ALL, &heads).put(&mut out);
    let section = only(&out);
    let got = Heads::take(&section).unwrap();
    assert_eq!((got.iter().collect::<Vec<_>>(), got.flags), (heads, Heads::ALL));
    let digest = Digest { ask: true, nonce: 5, buckets: [9; DIGEST_BUCKETS] };
    out.clear();
    digest.put(&mut out);
    assert_eq!(Digest::take(&only(&out)).unwrap(), digest);
}

/// Compares each kind of section with its hex encoding: an 8-byte header, content and padding.
#[test]
fn w8_sections_match_golden_bytes() {
    let own = Origin { peer: PeerId(1), boot: Boot(2) };
    let other = Origin { peer: PeerId(3), boot: Boot(4) };
    let interval = Some(Interval { lo: 5, hi: 6, level: 2 });
    let (first, base, form) = (Seq(7), Hlc(9), Form::default());
    let head = BatchHead { origin: own, first, count: 8, base, raw_len: 10, form, interval: None };
    let form = Form { lz4: true, noted: true };
    let relayed = BatchHead { origin: other, form, interval, ..head };
    let part = Part { offset: 5, whole: 6 };
    let range = StreamRange { origin: other, lo: Seq(5), hi: Seq(6) };
    let heads = [Head { origin: other, head: Seq(5), floor: Seq(6) }];
    let (boot, applied, highest) = (Boot(5), Seq(6), Seq(7));
    let mut touched = Touched::default();
    touched.add(&Namespace::new("all").unwrap(), &ShardSet::ALL);
    touched.add(&Namespace::new("some").unwrap(), &ShardSet::from_words([1, 2, 3, 4]));
    let challenge = Challenge { sender: [1; 16], cookie: [2; 16] };
    let parts = vec![
        PartReply { age: 5, listed: Listed::Entries([6, 7, 8]) },
        PartReply { age: 9, listed: Listed::HeadsUntold },
    ];
    let mut hex = Vec::new();
    let mut encode = |put: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        put(&mut out);
        hex.push(out.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    };
    encode(&|out| WholeBatch { head, archive: b"abc" }.put(own, out));
    encode(&|out| WholeBatch { head: relayed, archive: b"abc" }.put(own, out));
    encode(&|out| Fragment { head, part, bytes: b"a" }.put(own, out));
    encode(&|out| Heads::new(Heads::ACK_WANTED | Heads::ALL, &heads).put(out));
    encode(&|out| Ack { boot, applied, highest, buffer: 8, adopted: true }.put(out));
    encode(&|out| Pull { nonce: 7, budget: 8, small: true, ranges: vec![range] }.put(out));
    encode(&|out| Pulled { nonce: 7, gone: vec![range], absent: vec![range] }.put(out));
    encode(&|out| {
        Digest { ask: true, nonce: 7, buckets: std::array::from_fn(|n| n as u64) }.put(out);
    });
    encode(&|out| Summary { nonce: 7, range, touched: touched.clone() }.put(out));
    encode(&|out| Endings { forgotten: true, endings: vec![(other, Seq(5))] }.put(out));
    encode(&|out| challenge.put(true, out));
    encode(&|out| challenge.put(false, out));
    encode(&|out| Response { cookie: [2; 16] }.put(out));
    encode(&|out| {
        let ids = [5, 6].into_iter().filter_map(KeyId::new).collect();
        Keys { wanted: true, ids }.put(out);
    });
    encode(&|out| {
        FreshnessQuery { nonce: 7, wanted: 2, streams: vec![5, 6], heads: vec![8] }.put(out);
    });
    encode(&|out| FreshnessReply { nonce: 7, head: Seq(8), parts: parts.clone() }.put(out));
    encode(&|out| {
        let entries = vec![(other, Seq(5))];
        Listing { nonce: 7, part: 8, class: Class::Closed, entries }.put(out);
    });
    encode(&|out| Farewell { head: Seq(5) }.put(out));
    let golden = [
        "01011b000000000007000000000000000900000000000000080000000a0000006162630000000000",
        "010e3b000200000007000000000000000900000000000000080000000a00000003000000000000000400000000000000050000000000000006000000000000006162630000000000",
        "020121000000000007000000000000000900000000000000080000000a00000005000000060000006100000000000000",
        "03032000000000000300000000000000040000000000000005000000000000000600000000000000",
        "0401180008000000050000000000000006000000000000000700000000000000",
        "050128000800000007000000000000000300000000000000040000000000000005000000000000000600000000000000",
        "0600480001000000070000000000000003000000000000000400000000000000050000000000000006000000000000000300000000000000040000000000000005000000000000000600000000000000",
        "0701880000000000070000000000000000000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000700000000000000080000000000000009000000000000000a000000000000000b000000000000000c000000000000000d000000000000000e000000000000000f00000000000000",
        "5000530000000000070000000000000003000000000000000400000000000000050000000000000006000000000000000003616c6c0104736f6d6501000000000000000200000000000000030000000000000004000000000000000000000000",
        "5101180000000000030000000000000004000000000000000500000000000000",
        "40003800000000000101010101010101010101010101010102020202020202020202020202020202000000000000000000000000000000000000000000000000",
        "40002000000000000101010101010101010101010101010102020202020202020202020202020202",
        "410010000000000002020202020202020202020202020202",
        "42010800000000000500000006000000",
        "60022000020000000700000000000000050000000000000006000000000000000800000000000000",
        "610228000000000007000000000000000800000000000000050000000100060007000800090000000300000000000000",
        "62022000080000000700000000000000030000000000000004000000000000000500000000000000",
        "63000800000000000500000000000000",
    ];
    for (got, golden) in hex.iter().zip(golden) {
        assert_eq!(got, golden);
    }
    assert_eq!(hex.len(), golden.len());
}
