//! Benchmark of invalidation latency during a flood from an attacker without the key. Ignored by
//! default, because it needs an idle machine.
//!
//! Three in-process meshes, the attacker and a sink each have their own host. A round has three
//! arms: no flood, a flood at the sink, and the same flood at one peer. The sink never reads its
//! socket, so the peer is compared with the cheapest possible target.
//!
//! Run `cargo test --release --test process -- --ignored --nocapture flood_is_measured`.
//! `WEFT_FLOOD_ROUNDS` sets the number of rounds, and `WEFT_FLOOD_RATE` the packets per second.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use weft::Key;
use weft_proto::wire::packet::HEADER_BYTES;

use super::PORT;
use super::encryption::{KEY, split_packets};
use super::measurement::{Load, Meshes, env_number, median, quantile};
use crate::netns::tap::{Tap, send_batch, socket_on};
use crate::netns::{Net, in_namespace};

const PEERS: usize = 3;
/// The flooded peer. Peer 0 publishes.
const VICTIM: usize = 1;
/// Load of each arm. It takes five seconds, and 50 records lie above the p99.
const LOAD: Load = Load { publishers: 1, rate: 1_000, records: 5_000 };
/// Number of packets that the attacker prepares.
const POOL_PACKETS: usize = 32_768;
/// Packets per system call.
const BATCH_PACKETS: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Arm {
    Calm,
    Sink,
    Victim,
}

const ARMS: [Arm; 3] = [Arm::Calm, Arm::Sink, Arm::Victim];

/// Results of one arm in one round. Latencies are in microseconds.
struct Stats {
    /// Over all receivers, like `p99`.
    p50: f64,
    p99: f64,
    victim_p99: f64,
    /// Packets per second that the attacker sent.
    sent: f64,
}

#[test]
#[ignore = "benchmark; see the module documentation"]
fn flood_is_measured_at_peer_and_at_sink() {
    let (rounds, rate) =
        (env_number("WEFT_FLOOD_ROUNDS", 5), env_number("WEFT_FLOOD_RATE", 100_000));
    let net = Net::new(PEERS + 2);
    let tap = Tap::start(&net);
    let mut meshes = Meshes::start(net, PEERS, Some(&Key::from_bytes(KEY)));
    meshes.publish(LOAD);
    let pool = attack_packets(&split_packets(&tap.stop()).into_iter().collect::<Vec<_>>());

    let (attacker, sink) = (PEERS, &meshes.net.hosts()[PEERS + 1]);
    let sink_socket = in_namespace(sink.namespace(), {
        let addr = sink.addr(PORT);
        move || UdpSocket::bind(addr)
    });
    let sink_socket = sink_socket.expect("bind the sink");
    let attacker = socket_on(&meshes.net.hosts()[attacker]);
    let mut results: Vec<(Arm, Stats)> = Vec::new();
    for round in 0..rounds {
        for n in 0..ARMS.len() {
            let arm = ARMS[(n + round as usize) % ARMS.len()];
            let target = match arm {
                Arm::Calm => None,
                Arm::Sink => sink_socket.local_addr().ok(),
                Arm::Victim => Some(meshes.meshes[VICTIM].status().addr),
            };
            let stats = measure(&mut meshes, |control| match target {
                Some(to) => flood(&attacker, to, rate, &pool, control),
                None => {
                    control.started.wait();
                    0.0
                }
            });
            println!(
                "round {round} {arm:?}: p50 {:.0} us, p99 {:.0} us, at the victim {:.0} us, {:.0} packets/s",
                stats.p50, stats.p99, stats.victim_p99, stats.sent
            );
            results.push((arm, stats));
            assert!(meshes.all_alive(), "no member is declared down");
        }
    }
    let median_of = |arm: Arm, value: fn(&Stats) -> f64| {
        median(
            results
                .iter()
                .filter(|(candidate, _)| *candidate == arm)
                .map(|(_, stats)| value(stats))
                .collect(),
        )
    };
    for arm in ARMS {
        println!(
            "{arm:?}: p50 {:.0} us, p99 {:.0} us, at the victim {:.0} us, {:.0} packets/s",
            median_of(arm, |f| f.p50),
            median_of(arm, |f| f.p99),
            median_of(arm, |f| f.victim_p99),
            median_of(arm, |f| f.sent)
        );
    }
    for (label, value) in [("all", (|f| f.p99) as fn(&Stats) -> f64), ("victim", |f| f.victim_p99)]
    {
        let ratios = results.chunks(ARMS.len()).map(|round| {
            let of = |arm| round.iter().find(|(of, _)| *of == arm).map(|(_, f)| value(f));
            of(Arm::Victim).expect("every round has every arm")
                / of(Arm::Sink).expect("every round has every arm")
        });
        println!(
            "p99, {label}: {:.2} times that beside it, median of rounds",
            median(ratios.collect())
        );
    }
    let drops = meshes.meshes[VICTIM].metrics().drops;
    println!(
        "refused at the victim: {:?}",
        drops.iter().filter(|drop| drop.1 > 0).collect::<Vec<_>>()
    );
}

/// Keeps the flood running from before the first record until after the last.
struct FloodControl {
    /// Passed by the publisher and the attacker once the flood is running.
    started: Barrier,
    stop: AtomicBool,
}

/// Publishes while `background` runs on another thread, until every receiver has all records.
fn measure(meshes: &mut Meshes, background: impl FnOnce(&FloodControl) -> f64 + Send) -> Stats {
    let control = FloodControl { started: Barrier::new(2), stop: AtomicBool::new(false) };
    std::thread::scope(|scope| {
        let flood = scope.spawn(|| background(&control));
        control.started.wait();
        let latencies = meshes.publish(LOAD);
        control.stop.store(true, Ordering::Release);
        let sent = flood.join().expect("attacker does not panic");
        Stats {
            p50: quantile(0.5, latencies.per_host.concat()),
            p99: quantile(0.99, latencies.per_host.concat()),
            victim_p99: quantile(0.99, latencies.per_host[VICTIM].clone()),
            sent,
        }
    })
}

/// Builds the attacker's packets: replays, replays with a flipped bit or a new counter, and noise.
/// The counter is plaintext, and a packet with a new counter must be decrypted to be rejected.
fn attack_packets(captured: &[Vec<u8>]) -> Vec<Vec<u8>> {
    const COUNTER: std::ops::Range<usize> = HEADER_BYTES - 8..HEADER_BYTES;
    let mut noise = 1_u64;
    let mut next = || {
        noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        noise >> 16
    };
    let packet = |n: usize| {
        let mut packet = captured[n % captured.len()].clone();
        match n % 6 {
            0 | 1 => {}
            2 => {
                let bit = next() as usize % (8 * packet.len());
                packet[bit / 8] ^= 1 << (bit % 8);
            }
            3 => packet[COUNTER].copy_from_slice(&(1 << 40 | next()).to_le_bytes()),
            _ => packet.iter_mut().for_each(|byte| *byte = next().to_le_bytes()[0]),
        }
        packet
    };
    (0..POOL_PACKETS).map(packet).collect()
}

/// Sends `rate` packets per second until stopped, and returns the achieved rate.
fn flood(
    socket: &UdpSocket,
    to: SocketAddr,
    rate: u32,
    pool: &[Vec<u8>],
    control: &FloodControl,
) -> f64 {
    socket.connect(to).expect("connect the socket");
    let (start, mut sent) = (Instant::now(), 0_u32);
    let mut started = false;
    while !control.stop.load(Ordering::Acquire) {
        let due = f64::from(sent) / f64::from(rate);
        std::thread::sleep(Duration::from_secs_f64(due).saturating_sub(start.elapsed()));
        let offset = sent as usize % (POOL_PACKETS - BATCH_PACKETS);
        sent += send_batch(socket, &pool[offset..offset + BATCH_PACKETS]);
        if !std::mem::replace(&mut started, true) {
            control.started.wait();
        }
    }
    f64::from(sent) / start.elapsed().as_secs_f64()
}
