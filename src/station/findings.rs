//! Collects the findings that the event loop can observe.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::PeerId;
use weft_proto::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_SAFE};
use weft_proto::member::{Identity, MemberState};
use weft_proto::spread::PathFault;
use weft_proto::time::Now;

use super::{Station, Surroundings};
use crate::finding::code;
use crate::reserved::DETECTOR_KEY;
use crate::seeds::{SeedAddr, Seeds};
use crate::text::shell_word;
use crate::view::Severity::{Critical, Info, Warning};
use crate::view::{Finding, Member};

/// How long a name conflict is reported. An ongoing conflict is raised again every minute.
const NAME_CONFLICT_TTL: Duration = Duration::from_secs(150);

/// The number of suspect and down members that are reported, and of cut links. This bounds the size
/// of a status.
const UNREACHABLE_MAX: usize = 32;

/// The number of peers that one informational code is reported for, or one warning names.
const LISTED_PEERS_MAX: usize = 4;

/// How long an early retirement or a reused name is reported.
const EVENT_TTL: Duration = Duration::from_secs(60 * 60);

const CHECK_MTU: &str = "check the path MTU";

impl Station {
    pub(super) fn findings(
        &self,
        now: Now,
        members: &[Member],
        absent: &BTreeMap<PeerId, String>,
        surroundings: &dyn Surroundings,
    ) -> Vec<Finding> {
        let node = &self.peer.node;
        let mut findings = self.startup_findings.clone();
        let broker = surroundings.broker_status();
        findings
            .extend(broker.and_then(|status| status.finding(code::BROKER_DISCONNECTED, Critical)));
        findings.extend(self.rename_finding(members));
        let seeds = self.search.resolved.warnings.iter();
        findings.extend(seeds.map(|warning| Finding::from_warning(code::SEED, Info, warning)));
        findings.extend(self.diagnostics.findings().cloned());
        if node.live_members() == 0 && !self.has_other_seeds() {
            // Multicast is the only way to find other peers.
            let multicast = findings.iter_mut().filter(|it| it.code == code::MULTICAST);
            multicast.for_each(|finding| finding.severity = Warning);
        }
        if self.probation.is_clearing && node.is_introduced() {
            let message = "no seed is a member, so new peers cannot find this one, and cached \
                           values last under a second";
            let remedy = "start a seed, or wait until DNS lists the new peers";
            findings.push(Finding::new(code::SEED, Info, message, remedy));
        }
        let conflict = self.name_conflict.iter().filter(|(_, at)| now.at < *at + NAME_CONFLICT_TTL);
        findings.extend(conflict.map(|(finding, _)| finding.clone()));
        findings.extend(node.quarantined(now).map(|peer| {
            let name = self.name_of(peer);
            let message = format!(
                "peer {name} is quarantined for sending impossible sequence numbers or malformed \
                 packets, so its reports about other peers are ignored"
            );
            Finding::new(code::QUARANTINED, Warning, message, "check its log and restart it")
                .about(name)
        }));
        findings.extend(node.clocks_ahead(now).map(|peer| {
            let name = self.name_of(peer);
            let message = format!(
                "clock skew: the wall clock of {name} is more than a minute ahead of this peer's"
            );
            Finding::new(code::CLOCK_SKEW, Warning, message, "synchronise both with NTP")
                .about(name)
        }));
        findings.extend(node.path_faults().map(|(peer, fault)| self.path_finding(peer, fault)));
        findings.extend(node.narrow_senders().map(|peer| {
            let name = self.name_of(peer);
            let message = format!(
                "packets of {PACKET_BYTES_SAFE} bytes from {name} do not arrive, so it sends \
                 records in less efficient packets of {PACKET_BYTES_LEAST} bytes"
            );
            Finding::new(code::PATH_MTU, Info, message, CHECK_MTU).about(name)
        }));
        findings.extend(node.lossy_members(now).take(LISTED_PEERS_MAX).map(|peer| {
            let name = self.name_of(peer);
            let message =
                format!("packet loss: about a tenth or more of the queries to {name} get no reply");
            let remedy =
                "check the network between the two peers, and whether either is overloaded";
            Finding::new(code::PACKET_LOSS, Info, message, remedy).about(name)
        }));
        let down = absent.values().map(|name| member_down(name));
        findings.extend(self.suspect_members().chain(down).take(UNREACHABLE_MAX));
        findings.extend(node.cut_links().take(UNREACHABLE_MAX).map(|peer| self.link_cut(peer)));
        findings.extend(self.reused_names(now));
        findings.extend(other_detector(members));
        findings.extend(self.peer.services.findings().iter().cloned());
        findings.extend(self.retirement_finding(now));
        findings.extend(self.alone_finding(surroundings));
        findings
    }

    /// Reports a peer that knows no other, and whose settings give it no way to find one. A single
    /// peer, or the first of a mesh, is started like this on purpose, so health is not affected.
    pub(super) fn alone_finding(&self, surroundings: &dyn Surroundings) -> Option<Finding> {
        let node = &self.peer.node;
        // The members include this peer and those that are down or have left.
        if !self.needs_seed || node.live_members() > 0 || node.members().count() > 1 {
            return None;
        }
        let Seeds { addrs, unresolved, .. } = &self.search.resolved;
        let is_remote = |seed: &SeedAddr| !seed.first.ip().to_canonical().is_loopback();
        let (cause, remedy) = match (surroundings.is_local(), addrs.is_empty()) {
            _ if !unresolved.is_empty() => return None,
            (true, true) => (
                "is on loopback and has no seed",
                "to connect hosts, give each peer the same key and `seed`, or start peers on this \
                 host with this one as their seed",
            ),
            (true, false) if addrs.iter().all(is_remote) => (
                "is on loopback, unlike its seeds",
                "give it the mesh's key, and leave `bind` unset or set it to 0.0.0.0:7946",
            ),
            (false, true) => {
                ("has no seed", "set `seed` to another peer's address, or make this one its seed")
            }
            (_, false) => return None,
        };
        let message = format!("this peer {cause}, so it is a mesh of one");
        Some(Finding::new(code::ALONE, Info, message, remedy))
    }

    /// Describes the members that this peer stopped waiting for while it joined, if any.
    pub(crate) fn join_warning(&self) -> Option<String> {
        let silent = self.peer.node.silent_at_join();
        let count @ 1.. = silent.len() else { return None };
        let mut names: Vec<_> = silent.iter().map(|&peer| self.name_of(peer)).collect();
        names.sort_unstable();
        names.truncate(LISTED_PEERS_MAX);
        let more = if count > names.len() { ", ..." } else { "" };
        Some(format!(
            "joined without a response from {count} of the live members ({}{more}); their waits \
             for all acknowledgements may not cover this peer until gossip reaches them",
            names.join(", ")
        ))
    }

    /// Reports that departed processes have filled a table.
    fn retirement_finding(&self, now: Now) -> Option<Finding> {
        self.peer.node.retirement_view().overflowed_at.filter(|&at| now.at < at + EVENT_TTL)?;
        Some(Finding::new(
            code::DEPARTED_LIMIT,
            Warning,
            "so many processes have ended without leaving that the oldest are presumed gone \
             before a day has passed",
            "stop agents with SIGTERM, and call `Mesh::leave` before a program exits",
        ))
    }

    fn suspect_members(&self) -> impl Iterator<Item = Finding> {
        let suspects = self.peer.node.members().filter(|(_, state)| *state == MemberState::Suspect);
        suspects.map(|(Identity { name, .. }, _)| {
            let (message, remedy) =
                (format!("{name} is suspect"), "check its load and the network to it");
            Finding::new(code::MEMBER_SUSPECT, Warning, message, remedy).about(name.as_str())
        })
    }

    /// Remembers a process that has not left, if its successor has another address. One with the
    /// same address proves that it has ended.
    pub(super) fn note_successor(&mut self, old: Identity, new: &Identity, now: Now) {
        if old.boot != new.boot && old.addr != new.addr && self.peer.node.may_publish(old.origin())
        {
            self.displaced.retain(|(other, _)| other.name != old.name);
            self.displaced.insert(0, (old, now.at));
            self.displaced.truncate(LISTED_PEERS_MAX);
        }
    }

    fn reused_names(&self, now: Now) -> impl Iterator<Item = Finding> {
        let recent = self.displaced.iter().filter(move |(_, at)| now.at < *at + EVENT_TTL);
        recent.map(|(Identity { name, addr, .. }, _)| {
            let message = format!(
                "the staleness bound excludes the earlier {name} at {addr}, which had not left when \
                 another process took its name"
            );
            let remedy = "make sure that the earlier process has stopped";
            Finding::new(code::NAME_REUSED, Info, message, remedy).about(name.as_str())
        })
    }

    /// Reports that this peer was renamed after a name conflict, while the peer that kept the name
    /// is live.
    fn rename_finding(&self, members: &[Member]) -> Option<Finding> {
        let (configured, own) = (self.name.as_str(), &self.peer.node.config().name);
        let has_name = |member: &&Member| member.name == configured && member.state.is_live();
        let other = members.iter().find(has_name).filter(|_| own.as_str() != configured)?;
        Some(Finding::new(
            code::DUPLICATE_NAME,
            Warning,
            format!("another live peer at {} has this peer's name {configured}", other.addr),
            format!("give each peer a unique name (this peer continues as {own})"),
        ))
    }

    fn link_cut(&self, peer: PeerId) -> Finding {
        let (own, name) = (&self.peer.node.config().name, self.name_of(peer));
        let message = format!(
            "the link between {own} and {name} is cut: {name} answers only other peers, so waits \
             for its acknowledgements can fail"
        );
        let remedy = "allow traffic between the two in both directions (`weft doctor` shows which \
                      is blocked)";
        Finding::new(code::LINK_CUT, Warning, message, remedy).about(name)
    }

    fn path_finding(&self, peer: PeerId, fault: PathFault) -> Finding {
        let name = self.name_of(peer);
        let (severity, message) = match fault {
            PathFault::Narrow => (
                Info,
                format!(
                    "packets of {PACKET_BYTES_SAFE} bytes do not reach {name}, so records are sent \
                     in less efficient packets of {PACKET_BYTES_LEAST} bytes"
                ),
            ),
            PathFault::Blocked => (
                Warning,
                format!(
                    "packets of {PACKET_BYTES_LEAST} bytes do not reach {name}, although smaller \
                     ones do, so this peer cannot send it records"
                ),
            ),
            PathFault::BlockedFrom => (
                Warning,
                format!(
                    "packets of {PACKET_BYTES_LEAST} bytes from {name} do not arrive, although \
                     smaller ones do, so its records can arrive only through other peers"
                ),
            ),
        };
        Finding::new(code::PATH_MTU, severity, message, CHECK_MTU).about(name)
    }
}

fn member_down(name: &str) -> Finding {
    let separator = if name.starts_with('-') { "-- " } else { "" };
    let remedy = format!(
        "restart it or restore the network; if it is gone for good, run `weft forget {separator}{}`",
        shell_word(name)
    );
    Finding::new(code::MEMBER_DOWN, Warning, format!("{name} is down"), remedy).about(name)
}

/// Reports one live member whose failure-detector profile differs. The mesh works with the fastest.
fn other_detector(members: &[Member]) -> Option<Finding> {
    let own = members.iter().find(|member| member.is_self)?.facts.get(DETECTOR_KEY)?;
    members.iter().filter(|member| member.state.is_live()).find_map(
        |Member { name, facts, .. }| {
            let other = facts.get(DETECTOR_KEY).filter(|other| *other != own)?;
            let message = format!("failure-detector is {own} here but {other} on {name}");
            let remedy =
                "give all peers the same --failure-detector, because the fastest one decides";
            Some(Finding::new(code::SETTINGS_MISMATCH, Info, message, remedy).about(name))
        },
    )
}

/// Returns the finding of a peer whose event loop has panicked.
pub(crate) fn loop_failed() -> Finding {
    Finding::new(
        code::LOOP_FAILED,
        Critical,
        "the mesh's event loop has failed: this peer caches nothing and rejects writes",
        "restart the process",
    )
}
