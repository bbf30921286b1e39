//! Tests of the native and portable I/O paths over loopback.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::arena::Received;
use super::bind::BindError;
use super::*;

/// Far above loopback latency, so that only a lost datagram causes a timeout.
const DEADLINE: Duration = Duration::from_secs(10);

/// Runs `test` with the native backend, then with the portable one.
fn with_each_backend(test: impl Fn(PortOptions)) {
    for portable in [false, true] {
        test(PortOptions { portable, ..PortOptions::default() });
    }
}

/// Waits for datagrams and returns how many were received into the arena.
fn recv(port: &UdpPort, arena: &mut RecvArena) -> usize {
    let waker = Waker::open(false).expect("open waker");
    let deadline = Instant::now() + DEADLINE;
    loop {
        match port.try_recv(arena) {
            Ok(batch) => return batch.datagrams,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock),
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        assert!(!remaining.is_zero(), "timed out waiting for a datagram");
        waker.sleep(Some(port), None, Some(remaining));
    }
}

fn bind(addr: &str, options: &PortOptions) -> UdpPort {
    let addr = addr.parse().expect("valid address");
    UdpPort::bind(addr, options.clone()).expect("bind socket")
}

/// Returns a group address with a port that is currently unused on this host.
#[cfg(target_os = "linux")]
fn group(ip: &str) -> SocketAddr {
    let free = std::net::UdpSocket::bind("[::]:0").expect("bind socket");
    let port = free.local_addr().expect("valid address").port();
    SocketAddr::new(ip.parse().expect("valid address"), port)
}

/// Returns position-dependent bytes, which reveal shifted or reordered datagrams.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|index| (index.wrapping_mul(31) ^ (index >> 8)) as u8).collect()
}

/// Receives `count` datagrams, asserting that they come from `from` and are not truncated.
fn collect(port: &UdpPort, arena: &mut RecvArena, from: SocketAddr, count: usize) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    while all.len() < count {
        let reported = recv(port, arena);
        let before = all.len();
        for datagram in arena.iter() {
            assert_eq!(datagram.from, from);
            assert!(!datagram.truncated);
            all.push(datagram.bytes.to_vec());
        }
        assert_eq!(all.len() - before, reported);
    }
    all
}

/// Sends `bytes` in datagrams of `segment` bytes and asserts that every receiver gets exactly
/// those.
fn round_trip(from: &UdpPort, to: &[UdpPort], bytes: &[u8], segment: usize) {
    let mut arena = RecvArena::new();
    let dests: Vec<SocketAddr> = to.iter().map(UdpPort::local_addr).collect();
    let expected: Vec<&[u8]> = bytes.chunks(segment).collect();
    let report = from.send_fan_out(&dests, bytes, segment, DEADLINE);
    assert_eq!(report.completed, dests.len(), "{report:?}");
    assert_eq!(report.errors.total(), 0, "{report:?}");
    assert_eq!(report.datagrams, (expected.len() * dests.len()) as u64);
    for port in to {
        let received = collect(port, &mut arena, from.local_addr(), expected.len());
        assert!(
            received.iter().eq(&expected),
            "{} of {} datagrams",
            received.len(),
            expected.len()
        );
    }
}

#[test]
fn fan_out_delivers_all_datagrams_intact() {
    with_each_backend(|options| {
        for bind_addr in ["127.0.0.1:0", "[::1]:0"] {
            let from = bind(bind_addr, &options);
            let to: Vec<UdpPort> = (0..4).map(|_| bind(bind_addr, &options)).collect();
            for count in 1..=100 {
                round_trip(&from, &to, &pattern(count * 311), 311);
            }
        }
    });
}

#[test]
fn fan_out_handles_any_segment_size_and_short_tail() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to: Vec<UdpPort> = (0..2).map(|_| bind("127.0.0.1:0", &options)).collect();
        for (len, segment) in [
            (1, 1),
            (200, 1),
            (1_201, 1_200),
            (1_200 * 64 + 7, 1_200),
            (1_200 * 54, 1_200),
            (1_200 * 129 + 1_199, 1_200),
            (9_000, 9_000),
            (9_000 * 15 + 1, 9_000),
            // Loopback has an MTU of 16 KiB on macOS.
            #[cfg(target_os = "linux")]
            (40_000 * 3 + 5, 40_000),
            #[cfg(target_os = "linux")]
            (65_000, 65_000),
            #[cfg(target_os = "linux")]
            (65_507, 65_507),
        ] {
            round_trip(&from, &to, &pattern(len), segment);
        }
    });
}

#[test]
fn fan_out_spans_multiple_system_calls() {
    with_each_backend(|options| {
        let small = PortOptions { recv_buffer: 64 * 1024, ..options.clone() };
        let from = bind("127.0.0.1:0", &options);
        let to: Vec<UdpPort> = (0..150).map(|_| bind("127.0.0.1:0", &small)).collect();
        round_trip(&from, &to, &pattern(700), 700);
        round_trip(&from, &to, &pattern(2_000), 700);
    });
}

#[test]
fn native_and_portable_backends_interoperate() {
    with_each_backend(|options| {
        let other = PortOptions { portable: !options.portable, ..options.clone() };
        let from = bind("127.0.0.1:0", &options);
        let to = [bind("127.0.0.1:0", &other)];
        round_trip(&from, &to, &pattern(50 * 999 + 1), 999);
    });
}

#[test]
fn counters_track_datagrams_bytes_and_headers() {
    with_each_backend(|options| {
        for (bind_addr, header) in [("127.0.0.1:0", 28), ("[::1]:0", 48)] {
            let from = bind(bind_addr, &options);
            let to: Vec<UdpPort> = (0..3).map(|_| bind(bind_addr, &options)).collect();
            round_trip(&from, &to, &pattern(1_000 * 10 + 10), 1_000);
            let out = from.counters();
            assert_eq!(out.packets_out, 33);
            assert_eq!(out.bytes_out, 30_030);
            assert_eq!(out.wire_bytes_out, 30_030 + 33 * header);
            let expected_calls = if from.capabilities().batching { 1 } else { 33 };
            assert_eq!(out.calls_out, expected_calls);
            for port in &to {
                let counters = port.counters();
                assert_eq!(counters.packets_in, 11);
                assert_eq!(counters.bytes_in, 10_010);
                assert_eq!(counters.wire_bytes_in, 10_010 + 11 * header);
                assert_eq!(counters.truncated, 0);
                assert_eq!(port.kernel_drops(), 0);
            }
        }
    });
}

#[test]
fn gro_messages_are_split_at_datagram_boundaries() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to = [bind("127.0.0.1:0", &options)];
        round_trip(&from, &to, &pattern(500 * 40 + 3), 500);
        if from.capabilities().gso && to[0].capabilities().gro {
            // A single receive call shows that GRO was exercised.
            assert_eq!(to[0].counters().calls_in, 1);
        }
    });
}

#[test]
#[cfg(target_os = "linux")]
fn gso_is_disabled_after_first_failure() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to: Vec<UdpPort> = (0..3).map(|_| bind("127.0.0.1:0", &options)).collect();
        sys::force_gso_failure(&from.socket).expect("set socket option");
        round_trip(&from, &to, &pattern(800 * 20 + 1), 800);
        assert!(!from.capabilities().gso);
        let before = from.counters().calls_out;
        round_trip(&from, &to, &pattern(800 * 20), 800);
        let expected = if from.capabilities().batching { 1 } else { 60 };
        assert_eq!(from.counters().calls_out - before, expected);
    });
}

#[test]
fn fan_out_handles_empty_input_and_out_of_range_segment_size() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to = [bind("127.0.0.1:0", &options)];
        let dests = [to[0].local_addr()];
        let nothing = from.try_send_fan_out(&dests, &[], 100);
        assert_eq!((nothing.datagrams, nothing.unsent), (0, 0));
        assert_eq!(from.try_send_fan_out(&[], &[1, 2], 1).datagrams, 0);
        let report = from.try_send_fan_out(&dests, b"one", 0);
        assert_eq!((report.completed, report.datagrams), (1, 1));
        let report = from.try_send_fan_out(&dests, b"two", 1_000);
        assert_eq!((report.completed, report.datagrams), (1, 1));
        // An empty datagram has to be sent from a plain socket.
        let plain_socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("bind socket");
        let mut arena = RecvArena::new();
        let received = collect(&to[0], &mut arena, from.local_addr(), 2);
        assert_eq!(received, [b"one", b"two"]);
        plain_socket.send_to(&[], dests[0]).expect("sent");
        let from = plain_socket.local_addr().expect("valid address");
        assert_eq!(collect(&to[0], &mut arena, from, 1), [b""]);
    });
}

#[test]
fn truncated_datagram_is_reported() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to = bind("127.0.0.1:0", &options);
        let mut arena = RecvArena::with_slot_bytes(1_000);
        for (len, truncated) in [(999, false), (1_001, true), (1, false), (9_000, true)] {
            let bytes = pattern(len);
            assert_eq!(from.try_send_fan_out(&[to.local_addr()], &bytes, len).datagrams, 1);
            assert_eq!(recv(&to, &mut arena), 1);
            let received: Vec<Received<'_>> = arena.iter().collect();
            assert_eq!(received.len(), 1);
            assert_eq!(received[0].truncated, truncated, "{len} bytes");
            assert_eq!(received[0].bytes, &bytes[..len.min(1_000)]);
        }
        assert_eq!(to.counters().truncated, 2);
    });
}

#[test]
fn try_recv_on_empty_socket_would_block() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to = bind("127.0.0.1:0", &options);
        let mut arena = RecvArena::new();
        // Repeat to catch readiness state that is lost between rounds.
        for round in 0..50_u8 {
            assert_eq!(from.try_send_fan_out(&[to.local_addr()], &[round], 1).completed, 1);
            assert_eq!(recv(&to, &mut arena), 1);
            let error = to.try_recv(&mut arena).expect_err("socket should be empty");
            assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
            assert_eq!(arena.iter().count(), 0, "a failed receive should clear the arena");
        }
    });
}

#[test]
fn bind_errors_name_the_address() {
    with_each_backend(|options| {
        let first = bind("127.0.0.1:0", &options);
        let addr = first.local_addr();
        let error = UdpPort::bind(addr, options.clone()).expect_err("port should be in use");
        assert!(matches!(error, BindError::InUse { .. }));
        let text = error.to_string();
        assert!(text.contains(&addr.to_string()) && text.contains("in use"), "{text}");
        assert!(!text.contains('\n'));

        let foreign_addr = "203.0.113.7:7946".parse().expect("valid address");
        let error =
            UdpPort::bind(foreign_addr, options.clone()).expect_err("address should not be local");
        assert!(matches!(error, BindError::NotAvailable { .. }));
        let text = error.to_string();
        assert!(text.contains("203.0.113.7") && text.contains("127.0.0.1"), "{text}");
    });
}

#[test]
fn rejected_buffer_size_is_halved_until_it_fits() {
    for (limit, expected) in [(4096, Some(4096)), (1500, Some(1024)), (0, None)] {
        let mut granted = None;
        bind::request_buffer(4096, |bytes| {
            granted = (bytes <= limit).then_some(bytes);
            granted.map(drop).ok_or_else(|| std::io::Error::from_raw_os_error(libc::ENOBUFS))
        });
        assert_eq!(granted, expected);
    }
}

#[test]
fn buffer_sizes_report_requested_and_granted() {
    with_each_backend(|options| {
        let small = PortOptions { recv_buffer: 100_000, send_buffer: 90_000, ..options };
        let buffers = bind("127.0.0.1:0", &small).buffers();
        assert_eq!((buffers.recv_requested, buffers.send_requested), (100_000, 90_000));
        assert_eq!((buffers.recv_granted, buffers.send_granted), (100_000, 90_000));
    });
}

#[test]
#[cfg(target_os = "linux")]
fn kernel_drops_are_counted() {
    with_each_backend(|options| {
        let small = PortOptions { recv_buffer: 4_096, ..options.clone() };
        let from = bind("127.0.0.1:0", &options);
        let to = bind("127.0.0.1:0", &small);
        let bytes = pattern(1_000 * 200);
        let report = from.send_fan_out(&[to.local_addr()], &bytes, 1_000, DEADLINE);
        assert_eq!(report.datagrams, 200);
        assert!(to.kernel_drops() > 0);
    });
}

#[test]
fn fan_out_continues_past_failed_destinations() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let alive = [bind("127.0.0.1:0", &options), bind("127.0.0.1:0", &options)];
        let closed_addr = bind("127.0.0.1:0", &options).local_addr();
        let port_zero: SocketAddr = "127.0.0.1:0".parse().expect("valid address");
        let broadcast: SocketAddr = "255.255.255.255:9".parse().expect("valid address");
        let other_family: SocketAddr = "[::1]:9".parse().expect("valid address");
        let dests = [
            closed_addr,
            alive[0].local_addr(),
            port_zero,
            broadcast,
            closed_addr,
            other_family,
            alive[1].local_addr(),
        ];
        let mut arena = RecvArena::new();
        for (len, segment) in [(900, 900), (900 * 20 + 1, 900)] {
            let bytes = pattern(len);
            let expected: Vec<&[u8]> = bytes.chunks(segment).collect();
            let report = from.send_fan_out(&dests, &bytes, segment, DEADLINE);
            assert_eq!((report.completed, report.unsent), (dests.len(), 0), "{report:?}");
            assert_eq!(report.errors.total(), 3, "{report:?}");
            #[cfg(target_os = "linux")]
            assert_eq!((report.errors.denied, report.errors.other), (1, 2), "{report:?}");
            for port in &alive {
                let received = collect(port, &mut arena, from.local_addr(), expected.len());
                assert!(received.iter().eq(&expected));
            }
        }
        assert_eq!(from.counters().errors.total(), 6);
        // A rejected destination must not be mistaken for missing GSO support.
        assert_eq!(from.capabilities().gso, from.capabilities().batching);
        // ICMP errors from dead destinations must not surface as receive errors.
        assert_eq!(alive[0].try_send_fan_out(&[from.local_addr()], b"back", 4).completed, 1);
        let received = collect(&from, &mut arena, alive[0].local_addr(), 1);
        assert_eq!(received, [b"back"]);
    });
}

#[test]
fn datagram_above_mtu_is_rejected_not_fragmented() {
    with_each_backend(|options| {
        let from = bind("127.0.0.1:0", &options);
        let to = bind("127.0.0.1:0", &options);
        // Longer than any IPv4 datagram, so longer than loopback's MTU too.
        let report = from.try_send_fan_out(&[to.local_addr()], &pattern(65_520), 65_520);
        assert_eq!((report.completed, report.datagrams), (1, 0));
        assert_eq!(report.errors.too_large, 1);
    });
}

#[test]
fn dual_stack_socket_handles_ipv4_and_ipv6() {
    with_each_backend(|options| {
        let dual_stack = bind("[::]:0", &options);
        let port = dual_stack.local_addr().port();
        let mut arena = RecvArena::new();
        for (bind_addr, other) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1")] {
            let peer = bind(bind_addr, &options);
            let dual_stack_addr = SocketAddr::new(other.parse().expect("valid address"), port);
            assert_eq!(peer.try_send_fan_out(&[dual_stack_addr], b"ab", 1).datagrams, 2);
            let received = collect(&dual_stack, &mut arena, peer.local_addr(), 2);
            assert_eq!(received, [b"a", b"b"]);
            assert_eq!(dual_stack.try_send_fan_out(&[peer.local_addr()], b"cd", 1).datagrams, 2);
            assert_eq!(collect(&peer, &mut arena, dual_stack_addr, 2), [b"c", b"d"]);
        }
        assert_eq!(dual_stack.counters().wire_bytes_in, 4 + 2 * 28 + 2 * 48);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn multicast_on_loopback_reaches_all_members() {
    with_each_backend(|options| {
        for (bind_addr, ip) in [
            ("127.0.0.1:0", "239.255.77.1"),
            ("0.0.0.0:0", "239.255.77.2"),
            ("[::]:0", "239.255.77.3"),
        ] {
            let group = group(ip);
            let join = || {
                let interfaces = ["lo".to_owned()];
                MulticastPort::join(group, &interfaces, &options).expect("join group")
            };
            let (first, second) = (join(), join());
            let from = bind(bind_addr, &options);
            assert_eq!(first.group().interfaces().len(), 1);
            assert_eq!(first.group().addr(), group);
            let mut arena = RecvArena::new();
            let bytes = pattern(1_100 * 30 + 5);
            let expected: Vec<&[u8]> = bytes.chunks(1_100).collect();
            for _ in 0..3 {
                let report = from.send_multicast(first.group(), &bytes, 1_100);
                assert_eq!(
                    (report.completed, report.errors.total()),
                    (1, 0),
                    "{group}: {report:?}"
                );
                assert_eq!(report.datagrams, expected.len() as u64);
                for port in [&first, &second] {
                    let mut received: Vec<Vec<u8>> = Vec::new();
                    while received.len() < expected.len() {
                        recv(port.port(), &mut arena);
                        for datagram in arena.iter() {
                            assert_eq!(datagram.from.port(), from.local_addr().port());
                            if from.local_addr().ip().is_loopback() {
                                assert_eq!(datagram.from, from.local_addr());
                            }
                            received.push(datagram.bytes.to_vec());
                        }
                    }
                    assert!(received.iter().eq(&expected), "{group}");
                }
            }
            assert_eq!(first.counters().packets_in, 3 * expected.len() as u64);
            // The unicast socket must not receive groups that other sockets joined.
            assert!(from.try_recv(&mut arena).is_err());
        }
    });
}

#[test]
#[cfg(target_os = "linux")]
fn ipv6_multicast_is_sent_or_reported_unreachable() {
    with_each_backend(|options| {
        // Linux does not deliver IPv6 multicast on loopback and usually has no route for it, which
        // exercises error reporting. The second group is link-local, so it is bound differently.
        for ip in ["ff15::7701", "ff12::7701"] {
            let interfaces = ["lo".to_owned()];
            let port = MulticastPort::join(group(ip), &interfaces, &options).expect("join group");
            let from = bind("[::1]:0", &options);
            let report = from.send_multicast(port.group(), b"one", 3);
            assert_eq!((report.completed, report.unsent), (1, 0));
            assert_eq!(report.errors.unreachable + report.datagrams, 1, "{report:?}");
        }
    });
}

#[test]
#[cfg(target_os = "linux")]
fn multicast_groups_on_one_port_are_isolated() {
    with_each_backend(|options| {
        let interfaces = ["lo".to_owned()];
        let first = group("239.255.77.10");
        let join = |ip: &str| {
            let group = SocketAddr::new(ip.parse().expect("valid address"), first.port());
            MulticastPort::join(group, &interfaces, &options).expect("join group")
        };
        let (subscribed, other) = (join("239.255.77.10"), join("239.255.77.11"));
        let from = bind("127.0.0.1:0", &options);
        let mut arena = RecvArena::new();
        assert_eq!(from.send_multicast(other.group(), b"theirs", 6).datagrams, 1);
        assert_eq!(from.send_multicast(subscribed.group(), b"ours", 4).datagrams, 1);
        // Delivery is in order, so the other group's datagram would have arrived first.
        assert_eq!(recv(subscribed.port(), &mut arena), 1);
        assert_eq!(arena.iter().next().map(|datagram| datagram.bytes), Some(&b"ours"[..]));
        // A unicast datagram to the same port must not be received either.
        let unicast = SocketAddr::new("127.0.0.1".parse().expect("valid address"), first.port());
        let _ = from.try_send_fan_out(&[unicast], b"stray", 5);
        assert_eq!(from.send_multicast(subscribed.group(), b"again", 5).datagrams, 1);
        assert_eq!(recv(subscribed.port(), &mut arena), 1);
        assert_eq!(arena.iter().next().map(|datagram| datagram.bytes), Some(&b"again"[..]));
    });
}

#[test]
fn multicast_join_errors_name_the_cause() {
    with_each_backend(|options| {
        let group: SocketAddr = "239.255.77.1:47120".parse().expect("valid address");
        let join = |group: SocketAddr, interface: &str| {
            MulticastPort::join(group, &[interface.to_owned()], &options)
                .expect_err("join should fail")
        };
        let error = join(group, "eth77");
        assert!(matches!(error, MulticastError::UnknownInterface { .. }));
        let text = error.to_string();
        assert!(text.contains("\"eth77\"") && text.contains("127.0.0.1"), "{text}");
        assert!(!text.contains('\n'));

        let plain = "10.0.0.1:47120".parse().expect("valid address");
        assert!(matches!(join(plain, "lo"), MulticastError::NotAGroup { .. }));
    });
}
