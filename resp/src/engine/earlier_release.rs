//! Keeps an agent of release `fc357ba` from destroying the keys that it cannot read.
//!
//! It replicates streams, large values and packed collections, but takes their keys for missing.
//! While there are such keys:
//!
//! - An upgraded agent takes the leadership from it.
//! - It is set to require more replicas than can exist, so that it refuses writes if it is left
//!   alone. That is the only refusal of that release which outlasts the other agents.
//! - The leader refuses its clients' writes to those keys, which may rest on a wrong read.

use std::collections::BTreeMap;

use weft::extension::{After, MemberId};

use super::Engine;
use crate::bugs::Bug;
use crate::command::args::check_upgraded;
use crate::command::{self, Error};
use crate::config::DATABASES;
use crate::leader::Message;

/// The value of `min-replicas-to-write` that bans writes.
const UNREACHABLE_REPLICAS: usize = 1_000_000;

/// The agents whose writes this one has banned at some time, each with the last value that it got.
#[derive(Debug, Default)]
pub(super) struct WriteBans(BTreeMap<MemberId, Option<usize>>);

impl WriteBans {
    /// Sends the values again, because a message may have been lost or `CONFIG SET` has run.
    pub(super) fn repeat(&mut self) {
        self.0.values_mut().for_each(|sent| *sent = None);
    }
}

impl Engine {
    pub(super) fn restrain_released_agents(&mut self) {
        let released = Vec::from_iter(self.agreement.released_members());
        self.write_bans.0.retain(|member, _| released.contains(member));
        if released.is_empty() || Bug::TrustsReleased.is(self.election.bug) {
            return;
        }
        let mut replicas = self.config.min_replicas_to_write;
        if self.keyspace.has_streams_or_large() || self.keyspace.has_packed() {
            replicas = UNREACHABLE_REPLICAS;
            for member in released {
                self.write_bans.0.entry(member).or_default();
            }
            let can_lead = self.progress.recovering_since.is_none() && !self.is_outvoted();
            if can_lead && self.follows_release() {
                self.election.step_forward();
            }
        }
        for (&member, sent) in &mut self.write_bans.0 {
            if sent.replace(replicas) != Some(replicas) {
                let settings = vec![("min-replicas-to-write".to_owned(), replicas.to_string())];
                self.extension.send(
                    member,
                    Message::Configure { settings }.encode(),
                    After::Nothing,
                );
            }
        }
    }

    /// Checks a command of such an agent's client. Scripts pass, because they read on the leader.
    pub(super) fn check_readable(&self, args: &[&[u8]]) -> Result<(), Error> {
        let spec =
            command::find(args[0]).filter(|it| it.is_write() && it.accepts_arity(args.len()));
        let (keys, Some(spec)) = (&self.keyspace, spec) else { return Ok(()) };
        let is_blind = match spec.name {
            "flushall" => (0..DATABASES).any(|db| keys.has_later_format(db)),
            "flushdb" => keys.has_later_format(keys.selected()),
            _ => spec.keys_in(args).any(|key| keys.is_in_later_format(key)),
        };
        if is_blind {
            let problem = "this agent cannot read all of the data, so it cannot change it";
            check_upgraded(keys, format_args!("{problem}"))?;
        }
        Ok(())
    }
}
