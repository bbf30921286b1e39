//! Tracks which databases are strong, and keeps their commands away from the replicated copies.
//!
//! An agent with strong databases announces them before its first status. Another agent refuses
//! commands on a database that only the announcer treats as strong, because serving its replica
//! would split the database in two.

use std::collections::BTreeMap;

use weft::extension::{After, MemberId};

use super::Engine;
use super::client::ClientId;
use crate::acl::Categories;
use crate::command::args::database;
use crate::command::{self, Error, Refusal, Spec};
use crate::config::DATABASES;
use crate::leader::{Commands, Message, Request};

/// Whether each database is strong.
type Strong = [bool; DATABASES];

const NONE: Strong = [false; DATABASES];

/// The settings of all agents. The engine's configuration holds their union.
#[derive(Debug)]
pub(super) struct Modes {
    own: Strong,
    /// The name of each other agent, and its setting once that is known.
    others: BTreeMap<MemberId, (String, Option<Strong>)>,
}

impl Modes {
    pub(super) const fn new(own: Strong) -> Self {
        Self { own, others: BTreeMap::new() }
    }

    /// Returns whether a database is strong by this agent's own setting.
    pub(super) const fn is_own(&self, db: usize) -> bool {
        self.own[db]
    }

    /// Refuses a database that is strong only on other agents.
    pub(super) fn check_agreement(&self, db: usize) -> Result<(), Error> {
        if self.own[db] { Ok(()) } else { Err(self.disagreement(db)) }
    }

    /// Returns each agent with other strong databases, the setting, and the two values.
    pub(super) fn differences(&self) -> impl Iterator<Item = (String, &'static str, [String; 2])> {
        let describe =
            |set: Strong| format!("{:?}", (0..DATABASES).filter(|&db| set[db]).collect::<Vec<_>>());
        self.others.values().filter_map(move |(name, strong)| {
            let strong = strong.filter(|&strong| strong != self.own)?;
            Some((name.clone(), "resp-strong-databases", [self.own, strong].map(describe)))
        })
    }

    /// Returns the error for a command on a database whose mode differs between agents.
    pub(super) fn disagreement(&self, db: usize) -> Error {
        let found = self.others.values().find(|(_, strong)| strong.is_some_and(|set| set[db]));
        Error::new(format!(
            "{} {db} is strong on {} but not on every agent; give all agents the same \
             --resp-strong-databases",
            Refusal::Mismatch.text(),
            found.map_or("the leader", |(name, _)| name)
        ))
    }
}

impl Engine {
    pub(super) fn add_agent_modes(&mut self, member: MemberId, name: String) {
        self.modes.others.insert(member, (name, None));
        self.announce_modes(member);
    }

    pub(super) fn remove_agent_modes(&mut self, member: MemberId) {
        self.modes.others.remove(&member);
        self.merge_modes();
    }

    pub(super) fn announce_modes(&mut self, to: MemberId) {
        if self.modes.own != NONE {
            self.send(to, &Message::Modes { strong: self.modes.own }, After::Nothing);
        }
    }

    /// Records an agent's announcement. `None` stands for a status, which follows any announcement.
    pub(super) fn on_modes(&mut self, from: MemberId, announced: Option<Strong>) {
        let Some((_, known)) = self.modes.others.get_mut(&from) else { return };
        *known = announced.or(*known).or(Some(NONE));
        self.merge_modes();
    }

    fn merge_modes(&mut self) {
        let all = self.modes.others.values().filter_map(|(_, strong)| *strong);
        let all = all.chain([self.modes.own]);
        self.config.strong_databases = std::array::from_fn(|db| all.clone().any(|set| set[db]));
        self.compare_settings();
    }

    pub(super) fn has_strong_databases(&self) -> bool {
        self.config.strong_databases != NONE
    }

    /// Returns whether a client has selected a strong database.
    pub(super) fn is_strong(&self, id: ClientId) -> bool {
        self.config.strong_databases[self.clients[id].db]
    }

    /// Returns whether a request needs the keys of a strong database.
    pub(super) fn is_strong_request(&self, request: &Request) -> bool {
        let is_message = |name| command::find(name).is_some_and(|spec| spec.is(Categories::PUBSUB));
        self.config.strong_databases[request.db]
            && (request.transaction.is_some()
                || !request.commands.iter().all(|args| is_message(args[0])))
    }

    /// Checks a client's command, and submits it if it needs the keys of a strong database. Returns
    /// whether it did.
    pub(super) fn divert_strong(
        &mut self,
        id: ClientId,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<bool, Error> {
        let client = &self.clients[id];
        command::check_isolation(&self.config, client.db, spec, args)?;
        if client.watches > 0
            && spec.name == "select"
            && database(args[1]).is_ok_and(|db| self.config.separates(client.db, db))
        {
            return Err(Error::fixed(
                "ERR cannot enter or leave a strong database while watching keys; UNWATCH first",
            ));
        }
        let is_diverted = self.is_strong(id) && uses_keys(spec);
        if is_diverted {
            self.request(id, Commands::one(args), false);
        }
        Ok(is_diverted)
    }
}

/// Returns whether a command reads or writes the selected database.
pub(super) fn uses_keys(spec: &Spec) -> bool {
    spec.is(Categories::READ) || spec.is_write()
}
