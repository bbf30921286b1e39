//! Runs a `CLIENT` subcommand on the other agents too, and adds up the results.
//!
//! Job libraries find their workers in `CLIENT LIST`, and those may use any agent.

use std::collections::BTreeSet;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::client::{Activity, ClientId};
use super::{Engine, admin};
use crate::bugs::Bug;
use crate::command::Error;
use crate::leader::{Commands, Message, Tally};

/// How long a survey waits for an agent. It exceeds the default time limit of a script.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest list that one agent sends, which has about 50,000 connections.
const LINES_BYTES_MAX: usize = 16 << 20;
/// Further surveys wait for their turn, so that the results cannot overflow a channel.
const STARTED_MAX: usize = 4;

/// The surveys of this agent's clients, of which each has at most one, oldest first.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    open: Vec<Survey>,
    last_id: u64,
}

#[derive(Debug)]
struct Survey {
    id: u64,
    client: ClientId,
    command: Commands,
    tally: Tally,
    awaited: BTreeSet<MemberId>,
    /// `None` until the agents have been asked.
    deadline: Option<Duration>,
}

impl Engine {
    /// Replies with the sum of this agent's result and those of the others.
    pub(super) fn survey(&mut self, client: ClientId, args: &[&[u8]], tally: Tally) {
        let can_answer = |&it: &MemberId| self.election.is_reachable(it);
        let awaited: BTreeSet<_> = self.election.members().filter(can_answer).collect();
        // A command within a transaction cannot wait, and an ID names only one connection.
        let is_queued = self.clients[client].last_command.1 == "exec";
        if awaited.is_empty() || is_queued || matches!(tally, Tally::Count(1..)) {
            return self.reply_with_tally(client, &tally);
        }
        self.surveys.last_id += 1;
        let (id, command) = (self.surveys.last_id, Commands::one(args));
        self.surveys.open.push(Survey { id, client, command, tally, awaited, deadline: None });
        self.clients[client].activity = Activity::Surveying;
    }

    pub(super) fn on_survey(&mut self, from: MemberId, id: u64, command: &Commands) {
        let tally = match command.iter().next().and_then(|args| admin::answer_survey(self, &args)) {
            Some(Tally::Lines(lines)) if lines.len() > LINES_BYTES_MAX => Tally::TooLong,
            tally => tally.unwrap_or(Tally::Count(0)),
        };
        self.send(from, &Message::Surveyed { id, tally }, After::Nothing);
    }

    pub(super) fn on_surveyed(&mut self, from: MemberId, id: u64, tally: Tally) {
        let Some(survey) = self.surveys.open.iter_mut().find(|it| it.id == id) else { return };
        survey.awaited.remove(&from);
        if Bug::EndsSurveysEarly.is(self.election.bug) {
            survey.awaited.clear();
        }
        match (&mut survey.tally, tally) {
            (Tally::Count(sum), Tally::Count(count)) => *sum = sum.saturating_add(count),
            (Tally::Lines(all), Tally::Lines(lines))
                if all.len() + lines.len() < self.config.max_output_bytes =>
            {
                all.push_str(&lines);
            }
            (_, Tally::Count(_)) => {}
            (all, _) => *all = Tally::TooLong,
        }
    }

    /// Completes the surveys that are done, and starts the next ones.
    pub(super) fn step_surveys(&mut self) {
        for mut survey in std::mem::take(&mut self.surveys.open) {
            if self.clients.get(survey.client).is_none() {
                continue;
            }
            survey.awaited.retain(|&member| self.election.name_of(member).is_some());
            if survey.awaited.is_empty() || survey.deadline.is_some_and(|at| self.now >= at) {
                self.finish_survey(&survey);
                continue;
            }
            if survey.deadline.is_none() && self.surveys.open.len() < STARTED_MAX {
                survey.deadline = Some(self.now + WAIT_MAX);
                let command = std::mem::take(&mut survey.command);
                let message = Message::Survey { id: survey.id, command };
                survey.awaited.iter().for_each(|&to| self.send(to, &message, After::Nothing));
            }
            self.surveys.open.push(survey);
        }
    }

    fn finish_survey(&mut self, survey: &Survey) {
        let silent = survey.awaited.first().and_then(|&member| self.election.name_of(member));
        match (&survey.tally, silent) {
            _ if self.clients[survey.client].is_muted => {}
            (Tally::Count(0), Some(name)) => {
                let text = format!("ERR the agent {name} did not respond in time; try again");
                self.reply_error(survey.client, &Error::new(text));
            }
            (tally, _) => self.reply_with_tally(survey.client, tally),
        }
        self.clients[survey.client].activity = Activity::Idle;
        self.runnable.push(survey.client);
    }

    fn reply_with_tally(&mut self, client: ClientId, tally: &Tally) {
        match tally {
            Tally::Lines(lines) => self.clients[client].output.reply.verbatim(lines),
            Tally::Count(count) => self.clients[client].output.reply.integer(*count),
            Tally::TooLong => {
                let text = "ERR the list of clients is too long; filter it by TYPE or ID";
                self.reply_error(client, &Error::fixed(text));
            }
        }
    }
}
