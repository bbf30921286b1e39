//! Builds the member, status and metrics snapshots that `Mesh` and the admin API expose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_proto::horizon::Policy;
use weft_proto::id::{Origin, PeerId};
use weft_proto::member::{Identity, MemberState as State};
use weft_proto::rng::mix;
use weft_proto::spread::PathFault;
use weft_proto::stream::OriginState;
use weft_proto::time::Now;

use super::{Attachment, Station, Surroundings, silence};
use crate::tree::CollectTree as _;
use crate::view::{
    Flushes, HorizonPolicy, HorizonStatus, Member, MemberState, Metrics, MulticastStatus,
    SocketStatus, Status, StreamState, StreamStatus, View,
};

/// Maximum number of streams in a view. A mesh with many restarts has more; live streams and those
/// with the highest heads are kept.
const STREAMS_LISTED_MAX: usize = 1_024;

/// A little less than the hour for which the member list has a down peer. A stream of a peer that is
/// absent for less, and not listed, may have arrived before the news of its origin.
const LONG_ABSENCE: Duration = Duration::from_secs(55 * 60);

impl Station {
    pub(super) fn build_view(&mut self, now: Now, surroundings: &dyn Surroundings) -> View {
        // Read before the metadata, which another thread may replace with that of a new process.
        let identities = self.peer.node.members().map(|(it, _)| (it.name.as_str(), it.boot.0));
        let outdated = identities.filter(|it| surroundings.are_facts_outdated(it.0, it.1));
        let outdated: BTreeSet<_> = outdated.map(|(name, _)| name).collect_tree();
        let members: Vec<Member> = self
            .peer
            .node
            .members()
            .map(|(identity, state)| self.member(identity, state, surroundings))
            .collect();
        let (node, services) = (&self.peer.node, &mut self.peer.services);
        for (key, value) in services.exchange_metadata(node, &members, &outdated, now.at) {
            surroundings.set_fact(&key, &value);
        }
        let (absent, metrics) = (self.absent_members(now), self.metrics(surroundings));
        let findings = self.findings(now, &members, &absent, surroundings);
        let status = Status { findings, ..self.status(now, &members, surroundings) };
        let actor = |origin: Origin| mix(origin.peer.0 ^ mix(origin.boot.0));
        let streams = self.peer.node.streams();
        let vector_clock = streams.map(|stream| (actor(stream.origin), stream.applied.0)).collect();
        let (built_at, horizon) =
            (self.shared.registry.runtime.monotonic_nanos(), self.horizon_status());
        let paths = self.paths(now, status.multicast.is_some(), metrics.kernel_drops, built_at);
        let (is_seed, silence) =
            (self.search.is_seed(&self.peer.node, now), self.silence(now, surroundings));
        View {
            built_at,
            status,
            metrics,
            members,
            absent,
            horizon,
            vector_clock,
            paths,
            is_seed,
            silence,
            is_on_probation: self.probation.is_clearing,
        }
    }

    /// Explains why a peer that expects other hosts has none among its members.
    fn silence(&self, now: Now, surroundings: &dyn Surroundings) -> Option<String> {
        match surroundings.attachment() {
            Attachment::Udp { bound, .. }
                if self.search.is_apart
                    && (self.has_other_seeds() || self.probation.is_clearing) =>
            {
                Some(silence::explain(&self.search, &self.peer.node, now, bound).join("; "))
            }
            _ if self.peer.node.live_members() == 0 && !self.needs_seed => {
                Some("no other peer has responded yet".to_owned())
            }
            _ => None,
        }
    }

    /// Returns the down peers that the horizon still misses. Each view passes their names on to the
    /// next, because the member list drops them first.
    fn absent_members(&self, now: Now) -> BTreeMap<PeerId, String> {
        let (node, previous) = (&self.peer.node, self.shared.view.load());
        let listed = node.members().filter(|(identity, state)| {
            *state == State::Down && node.may_publish(identity.origin())
        });
        let unlisted = node.absent_strangers(now).filter_map(|(peer, absence)| {
            let name = previous.absent.get(&peer).cloned();
            Some((peer, name.or_else(|| (absence >= LONG_ABSENCE).then(|| peer.to_string()))?))
        });
        listed.map(|(it, _)| (it.peer(), it.name.to_string())).chain(unlisted).collect_tree()
    }

    /// Returns the name of `peer`, which may be an earlier generation of this peer, or its ID if
    /// the name is unknown.
    pub(super) fn name_of(&self, peer: PeerId) -> String {
        let own = &self.peer.node.config().name;
        let name = if peer == own.id() { Some(own) } else { self.peer.node.name_of(peer) };
        name.map_or_else(|| peer.to_string(), ToString::to_string)
    }

    fn member(&self, identity: &Identity, state: State, surroundings: &dyn Surroundings) -> Member {
        let is_self = identity.name == self.peer.node.config().name;
        // The directory lists this peer under the name that it was started with.
        let directory_name = if is_self { &self.name } else { &identity.name };
        Member {
            name: identity.name.to_string(),
            addr: identity.addr,
            region: identity.region.to_string(),
            zone: identity.zone.to_string(),
            boot: identity.boot.0,
            state: match state {
                State::Alive => MemberState::Alive,
                State::Suspect => MemberState::Suspect,
                State::Down => MemberState::Down,
                State::Left => MemberState::Left,
            },
            is_self,
            round_trip_us: u64::try_from(self.peer.node.round_trip(identity.peer()).as_micros())
                .unwrap_or(u64::MAX),
            facts: surroundings.facts(directory_name.as_str()),
        }
    }

    fn status(&self, now: Now, members: &[Member], surroundings: &dyn Surroundings) -> Status {
        let config = self.peer.node.config();
        let live: BTreeMap<&str, u64> = members
            .iter()
            .filter(|member| member.state.is_live())
            .map(|member| (member.name.as_str(), member.boot))
            .collect_tree();
        let streams = self.streams(&live);
        let blocked =
            self.peer.node.path_faults().filter(|(_, fault)| *fault == PathFault::BlockedFrom);
        let blocked = blocked.map(|(peer, _)| self.name_of(peer)).collect();
        Status {
            name: config.name.to_string(),
            cluster: config.cluster.to_string(),
            addr: config.addr,
            boot: config.boot.0,
            region: config.region.to_string(),
            zone: config.zone.to_string(),
            insecure: !surroundings.is_local() && self.peer.node.keys().is_none(),
            encryption: self.peer.node.suite(),
            keys: self.peer.node.keys().map_or_else(Vec::new, |keyring| keyring.ids().collect()),
            multicast: surroundings.multicast_group().map(|group| MulticastStatus {
                group,
                heard_by: self.peer.node.multicast_receivers(now),
                of: self.peer.node.live_members(),
            }),
            broker: surroundings.broker_status(),
            joined: self.peer.node.is_introduced(),
            shut_out: self.diagnostics.shut_out(),
            is_first: self.diagnostics.is_first(),
            isolated: None, // Set by `Mesh::status`.
            uptime_ms: u64::try_from(now.at.saturating_since(self.started_at).as_millis())
                .unwrap_or(u64::MAX),
            head: streams
                .iter()
                .find(|s| s.peer == config.name.as_str() && s.boot == config.boot.0)
                .map_or(0, |s| s.head),
            members_alive: live.len(),
            queue_len: self.shared.queue.len(),
            queue_capacity: self.shared.queue.capacity(),
            streams,
            horizon: self.horizon_status(),
            flushes: self.flushes(),
            socket: SocketStatus {
                packet_bytes: self.peer.node.packet_bytes() as u64,
                ..surroundings.socket_status()
            },
            unheard: blocked,
            requested_keys: self
                .peer
                .node
                .key_requests()
                .0
                .keys()
                .map(ToString::to_string)
                .collect(),
            // `Mesh::status` sets `running` and `warnings`.
            ..Status::default()
        }
    }

    /// Collects the metrics of the node and the event loop. `Mesh::metrics` adds the others.
    fn metrics(&self, surroundings: &dyn Surroundings) -> Metrics {
        let node = &self.peer.node;
        let (outstanding, window, lagging) = node.flow();
        let (log, log_max) = node.log_bytes();
        let mut metrics = Metrics {
            running: true,
            repairs_open: node.open_repairs() as u64,
            members_live: node.live_members() as u64 + 1,
            window_bytes: window,
            outstanding_bytes: outstanding,
            receivers_lagging: lagging as u64,
            log_bytes: log as u64,
            log_bytes_max: log_max as u64,
            log_summary_bytes: node.summary_bytes() as u64,
            records_missing: node.streams().map(|stream| stream.missing).sum(),
            queue_records: self.shared.queue.len() as u64,
            queue_records_max: self.shared.queue.capacity() as u64,
            publish_wait_times: self.shared.queue.wait_times(),
            ..Metrics::from_node_stats(&node.stats())
        };
        surroundings.fill_metrics(&mut metrics);
        self.watchers.fill_metrics(&mut metrics);
        metrics
    }

    /// Returns the status of each stream, those of live members first.
    fn streams(&self, live: &BTreeMap<&str, u64>) -> Vec<StreamStatus> {
        let mut streams: Vec<StreamStatus> = self
            .peer
            .node
            .streams()
            .map(|stream| {
                let peer = self.name_of(stream.origin.peer);
                StreamStatus {
                    alive: live.get(peer.as_str()) == Some(&stream.origin.boot.0),
                    peer,
                    boot: stream.origin.boot.0,
                    applied: stream.applied.0,
                    head: stream.head.0,
                    missing: stream.missing,
                    floor: stream.floor.0,
                    log_bytes: stream.log_bytes as u64,
                    state: match stream.state {
                        OriginState::Open => StreamState::Open,
                        OriginState::Down => StreamState::Down,
                        OriginState::Closed => StreamState::Left,
                        OriginState::Superseded => StreamState::Restarted,
                    },
                    ended: stream.ended,
                    ..StreamStatus::default()
                }
            })
            .collect();
        // A peer that has issued nothing has no stream yet.
        let mut without_stream = live.clone();
        for stream in streams.iter().filter(|stream| stream.alive) {
            without_stream.remove(stream.peer.as_str());
        }
        streams.extend(without_stream.into_iter().map(|(peer, boot)| StreamStatus {
            peer: peer.to_owned(),
            boot,
            floor: 1,
            alive: true,
            ..StreamStatus::default()
        }));
        streams.sort_by_key(|stream| std::cmp::Reverse((stream.alive, stream.head)));
        streams.truncate(STREAMS_LISTED_MAX);
        streams
    }

    /// Returns the state of the horizon. `Mesh::horizon` measures its age on each call.
    fn horizon_status(&self) -> HorizonStatus {
        let view = self.peer.node.horizon_view();
        HorizonStatus {
            age: None,
            policy: match view.policy {
                Policy::Available => HorizonPolicy::Available,
                Policy::Strict => HorizonPolicy::Strict,
            },
            among_reachable: view.excluded > 0,
            held_back_by: view.held_by.map(|origin| self.name_of(origin.peer)),
        }
    }

    fn flushes(&self) -> Flushes {
        // In the order of `FlushReason::LABELS`.
        let [joined, gone_shards, gone_namespaces, gone, away] = self.peer.node.stats().flushes;
        Flushes { joined, gone_shards, gone_namespaces, gone, away }
    }
}
