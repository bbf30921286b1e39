//! Passes the arrivals, departures and messages of other agents to the parts that they concern.

use std::time::Duration;

use weft::extension::{Event, MemberId};

use super::Engine;
use crate::leader::{Message, RemoteClock};

impl Engine {
    pub(super) fn handle_event(&mut self, event: Event) {
        match event {
            Event::Up { member, name } => {
                self.send_clock(member);
                self.welcome_with_overrides(member);
                self.add_agent_modes(member, name.clone());
                self.announce_settings(member);
                self.election.on_up(member, name, self.now);
            }
            Event::Reset(member) => {
                self.forget_agent(member);
                self.send_clock(member);
                self.welcome_with_overrides(member);
                self.announce_modes(member);
                self.announce_settings(member);
                self.election.on_reset(member, self.now);
            }
            Event::Down(member) => {
                self.forget_agent(member);
                self.requests.clocks.remove(&member);
                self.election.on_down(member, self.now);
                self.remove_agent_modes(member);
            }
            Event::Message { from, message } => {
                // A later release may send messages that this one does not know.
                let Some(message) = Message::decode(&message) else { return };
                self.handle_message(from, message);
            }
        }
    }

    fn handle_message(&mut self, from: MemberId, message: Message) {
        self.election.on_message(from, &message, self.now);
        match message {
            Message::Request { id, request } => {
                self.on_request(from, id, request, (Duration::MAX, i64::MAX))
            }
            Message::RequestUntil { id, deadline, request, unix_ms } => {
                self.on_request(from, id, request, (deadline, unix_ms))
            }
            Message::Clock { now: reading } => {
                let clock = RemoteClock { reading, received_at: self.now };
                self.requests.clocks.insert(from, clock);
                self.add_to_census(from);
            }
            Message::Response { id, outcome } => self.on_response(from, id, outcome),
            Message::Unwatch { client } => {
                self.served.forget(from, Some(client));
                self.watches.remove_agent(from, Some(client));
            }
            Message::Configure { settings } => self.override_settings(settings),
            Message::Settings { namespaces, settings } => {
                self.on_settings(from, namespaces, &settings)
            }
            Message::Sync { number } => self.syncs.on_sync(from, number),
            Message::Synced { number } => self.syncs.on_synced(from, number),
            Message::Modes { strong } => self.on_modes(from, Some(strong)),
            Message::Status { .. } => self.on_modes(from, None),
            Message::Flags(flags) => self.on_flags(from, flags),
            Message::Overrides(overrides) => self.on_undated_overrides(overrides),
            Message::DatedOverrides(overrides) => self.on_overrides(overrides),
            Message::NextPiece { id } => self.on_next_piece(from, id),
            Message::Piece { id, bytes } => self.on_piece(from, id, &bytes),
            Message::Survey { id, command } => self.on_survey(from, id, &command),
            Message::Surveyed { id, tally } => self.on_surveyed(from, id, tally),
            Message::Reads(reads) => self.keyspace.apply_reads(&reads),
            Message::Subscribers { replaces, counts } => {
                self.on_subscribers(from, replaces, counts)
            }
            Message::SubscribersCounted => self.on_subscribers_counted(from),
            _ => {}
        }
    }

    /// Drops all state that depends on messages from or to an agent.
    fn forget_agent(&mut self, member: MemberId) {
        self.fail_requests_to(member);
        self.served.forget(member, None);
        self.served.transfers.forget(member);
        self.served.caught_up.remove(&member);
        self.watches.remove_agent(member, None);
        self.syncs.forget(member);
        self.remove_from_census(member);
    }
}
