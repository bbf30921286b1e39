//! Tests of the wire format and of delayed packets. `tests/extension` covers lossy networks.

use super::packet::Ack;
use super::*;

const NOW: Instant = Instant::ZERO;

fn packet(from: u64, to: u64, body: Body<'_>) -> Packet<'_> {
    Packet { from, to, body }
}

fn data(from: u64, offset: u64, bytes: &[u8]) -> Packet<'_> {
    packet(from, 1, Body::Data { number: 1, offset, bytes })
}

/// Returns a channel with session 1, which is open to session 7.
fn open() -> Channel {
    let mut channel = Channel::new(1, NOW);
    assert_eq!(channel.handle_packet(&packet(7, 1, Body::Greeting), NOW), Some(Transition::Opened));
    channel
}

#[test]
fn w72_packets_match_golden_bytes() {
    let ack = Ack { received: 4, number: 3, ranges: vec![(5, 6)] };
    let cases: [(_, _, &[u8]); 4] = [
        (Body::Greeting, 16, b""),
        (Body::Refusal, 17, b""),
        (Body::Ack(ack), 18, b"\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\x06\0\0\0"),
        (
            Body::Data { number: 3, offset: 4, bytes: b"hi" },
            19,
            b"\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0hi",
        ),
    ];
    for (body, kind, fields) in cases {
        let golden = [&[kind][..], b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0", fields].concat();
        let (packet, mut encoded) = (packet(1, 2, body), Vec::new());
        packet.encode(&mut encoded);
        assert_eq!(encoded, golden);
        assert_eq!(Packet::decode(&golden), Ok(packet));
    }
}

#[test]
fn overlapping_segments_yield_each_message_once() {
    let (mut channel, stream) = (open(), b"\x02\0\0\0hi\0\0\0\0\x01\0\0\0!");
    for range in [9..15, 3..11, 0..5, 0..15] {
        channel.handle_packet(&data(7, range.start as u64, &stream[range]), NOW);
    }
    assert_eq!(std::iter::from_fn(|| channel.pop()).collect::<Vec<_>>(), [&b"hi"[..], b"", b"!"]);
}

#[test]
fn packets_of_earlier_sessions_are_ignored() {
    let mut channel = open();
    assert_eq!(channel.handle_packet(&packet(8, 1, Body::Greeting), NOW), Some(Transition::Reset));
    for stale in [data(7, 0, b"\0\0\0\0"), packet(7, 1, Body::Refusal), packet(8, 0, Body::Refusal)]
    {
        assert_eq!(channel.handle_packet(&stale, NOW), None);
    }
    assert!(channel.is_open && channel.peek().is_none());
}

#[test]
fn refused_channel_is_silent_until_a_new_session_greets() {
    let mut channel = open();
    assert_eq!(channel.handle_packet(&packet(9, 1, Body::Refusal), NOW), Some(Transition::Closed));
    assert_eq!(channel.handle_packet(&packet(9, 1, Body::Greeting), NOW), None);
    assert_eq!(channel.deadline(), None);
    assert_eq!(
        channel.handle_packet(&packet(10, 1, Body::Greeting), NOW),
        Some(Transition::Opened)
    );
}

#[test]
fn idle_channel_has_no_timer() {
    let (mut ends, mut now) = ([Channel::new(1, NOW), Channel::new(7, NOW)], NOW);
    let mut has_sent = false;
    while let Some(due) = ends.iter().filter_map(Channel::deadline).min() {
        now = now.max(due);
        assert!(now < NOW + Duration::from_secs(1), "the channel should become idle");
        for from in 0..2 {
            let mut out = Vec::new();
            if ends[from].poll_transmit(now, (400, 400), &mut out) {
                ends[1 - from].handle_packet(&Packet::decode(&out).unwrap(), now);
            }
        }
        has_sent = has_sent || (ends[0].is_open && ends[0].send(&[&[7; 1_000]]));
    }
    assert_eq!(ends[1].pop(), Some(vec![7; 1_000]));
}

#[test]
fn oversized_frame_breaks_the_channel() {
    assert_eq!(open().handle_packet(&data(7, 0, &[0xff; 4]), NOW), Some(Transition::Broken));
}

#[test]
fn send_queue_is_bounded() {
    let (mut channel, message) = (open(), vec![0; 16 << 20]);
    assert_eq!((0..20).take_while(|_| channel.send(&[&message])).count(), 9);
}
