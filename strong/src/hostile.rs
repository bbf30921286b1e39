//! Fuzz targets for the messages between peers, and for backup files.
//!
//! Not part of the public API. No input may cause a panic, or use unbounded memory or time.

use std::sync::Once;
use std::time::Duration;

use crate::directory::frame_backup;
use crate::disk::{DiskWrite, HardState, Identity, Stored};
use crate::event::{Backup, Config, Now, Output, VoterConfig};
use crate::group::{Group, Member};
use crate::limits::{CALL_TIMEOUT, LOCK_TTL_MIN};
use crate::message::{Announcement, Message, ToClient, ToVoter, VERSION};
use crate::node::Node;
use crate::request::{Command, LockSpec, Query, Request};
use crate::row::Row;
use crate::state::State;
use crate::status::{Role, Usage};

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The time between two messages, which is one tick of Raft.
const STEP: Duration = Duration::from_millis(100);
/// Enough for an election timeout to pass, and few enough to keep an input fast.
const MESSAGES_MAX: usize = 32;

/// Decodes the input as a backup file, and as the body of one with a valid checksum.
pub fn backup(bytes: &[u8]) {
    for file in [bytes, &frame_backup(bytes)] {
        match Backup::decode(file) {
            Ok(backup) => assert_eq!(Backup::decode(&backup.encode()), Ok(backup)),
            Err(error) => assert!(!error.to_string().contains(char::is_control), "{error}"),
        }
    }
}

/// Passes messages to a leader, a follower and a voter without a group.
///
/// Each message follows its length, which is one byte. A length of zero restarts the channel.
pub fn voter_messages(bytes: &[u8]) {
    silence_raft_panics();
    for stored in [founder_of(group(1)), founder_of(group(3)), Stored::default()] {
        let (name, voters) = ("a".into(), vec!["a".into(), "b".into()]);
        let mut host =
            Host::new(Some(VoterConfig { name, voters, stored, ..VoterConfig::default() }));
        host.deliver(bytes);
    }
}

/// Passes messages, framed as for [`voter_messages`], to a client with a call of each kind in flight.
pub fn client_messages(bytes: &[u8]) {
    let (mut host, group) = (Host::new(None), group(3));
    let leader = Announcement {
        version: VERSION,
        member: group.founders[1].clone(),
        voters: NAMES.map(String::from).into(),
        role: Role::Leader,
        term: 2,
        membership: State::first(&group).membership,
        group: Some(group),
        problem: None,
        applied: 2,
        usage: Usage::default(),
    };
    let node = &mut host.node;
    node.handle_message((), &crate::encode(&Message::Announce(Box::new(leader))));
    node.call(1, Request::Command(Command::Renew(1)), CALL_TIMEOUT);
    node.call(2, Request::Query(Query::Grant(1)), CALL_TIMEOUT);
    node.request_backup(3, CALL_TIMEOUT);
    node.request_status(4);
    let spec = LockSpec { name: "job".into(), ttl: LOCK_TTL_MIN, value: "".into(), waits: true };
    node.acquire(5, spec, CALL_TIMEOUT);
    node.lease(vec!["app".into()]);
    host.deliver(bytes);
    host.ended.sort_unstable();
    assert_eq!(host.ended, [1, 2, 3, 4], "each call should end exactly once");
}

/// A node with one peer and an instant disk.
struct Host {
    node: Node<()>,
    now: Now,
    /// Whether the peer has acted as a voter, which the node trusts to follow the protocol.
    may_stop: bool,
    ended: Vec<u64>,
}

impl Host {
    fn new(voter: Option<VoterConfig>) -> Self {
        let mut node = Node::new(Config { seed: 1, voter, bug: None }, Now::default());
        node.begin(Now::default(), false);
        node.handle_connected(());
        Self { node, now: Now::default(), may_stop: false, ended: Vec::new() }
    }

    fn deliver(&mut self, mut bytes: &[u8]) {
        self.finish_pass();
        for _ in 0..MESSAGES_MAX {
            let Some((&len, rest)) = bytes.split_first() else { break };
            let message;
            (message, bytes) = rest.split_at(rest.len().min(len.into()));
            self.now.at += STEP;
            self.node.begin(self.now, false);
            self.may_stop |= matches!(
                postcard::from_bytes(message),
                Ok(Message::Announce(_)
                    | Message::ToClient(ToClient::RolledBack)
                    | Message::ToVoter(
                        _,
                        ToVoter::Raft(_)
                            | ToVoter::Pulse(_)
                            | ToVoter::Lineage(..)
                            | ToVoter::Snapshot { .. }
                            | ToVoter::Accept { .. }
                    ))
            );
            if len == 0 {
                self.node.handle_connected(());
            }
            self.node.handle_message((), message);
            self.finish_pass();
        }
        self.node.stop();
        self.take_outputs();
    }

    fn finish_pass(&mut self) {
        self.node.finish();
        while self.take_outputs() {
            self.node.handle_written(Ok(()));
            self.node.finish();
        }
    }

    /// Returns whether the node has started a write.
    fn take_outputs(&mut self) -> bool {
        let mut is_writing = false;
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Write(_) => is_writing = true,
                Output::Reply(id, _) | Output::Backup(id, _) | Output::Status(id, _) => {
                    self.ended.push(id)
                }
                Output::Problem(text) => assert!(self.may_stop, "after a client's message, {text}"),
                _ => {}
            }
        }
        is_writing
    }
}

fn group(voters: usize) -> Group {
    let founders = (1..).zip(NAMES).map(|(id, name)| Member { id, name: name.into() });
    Group {
        id: 70,
        ancestors: Vec::new(),
        founders: founders.take(voters).collect(),
        first_revision: 1,
    }
}

fn founder_of(group: Group) -> Stored {
    let (member, meta, mut stored) =
        (group.founders[0].clone(), State::first(&group), Stored::default());
    stored.apply(DiskWrite {
        identity: Some(Identity { member, group: Some(group), is_superseded: false }),
        hard_state: Some(HardState { term: meta.term, vote: 0, commit: meta.index }),
        snapshot: Some(vec![Row::Meta(meta)]),
        ..DiskWrite::default()
    });
    stored
}

/// raft-rs panics on messages that no correct voter sends, and the voter catches that and stops.
/// libFuzzer's panic hook would abort first, and the default one would print a backtrace.
fn silence_raft_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if panic.location().is_none_or(|at| !at.file().contains("/raft-")) {
                previous(panic);
            }
        }));
    });
}
