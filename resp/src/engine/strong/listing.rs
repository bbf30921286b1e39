//! `KEYS`, `SCAN`, `DBSIZE`, `RANDOMKEY` and `FLUSHDB`, which page through a strong database.
//!
//! Each page is linearizable, but the pages together are not atomic. The group orders keys by name,
//! and a name does not fit in a cursor, so `SCAN` returns all matches at once.

use weft::strong::limits::PREFIX_DELETIONS_MAX;
use weft::strong::raw::{Key, Op, OpResult, Txn, Value};
use weft::strong::{self, Call};

use super::job::{Group, Job, abandoned, error_reply, stored_key, unexpected_reply};
use crate::command::args::{ScanOptions, check_flush_mode, is};
use crate::command::{Error, Spec};
use crate::engine::Engine;
use crate::keyspace::Kind;
use crate::leader::Outcome;
use crate::protocol::{Reply, glob_matches};

/// The most keys in a page, which bounds the time that the Raft leader spends on it.
const PAGE_KEYS_MAX: u32 = 10_000;

pub(super) struct Listing {
    pub(super) job: Job,
    /// The name of the command.
    name: &'static str,
    pattern: Option<Vec<u8>>,
    kind: Option<Vec<u8>>,
    prefix: Key,
    after: Option<Key>,
    call: Option<Call>,
    /// The number of keys that have matched, or were deleted.
    count: usize,
    /// The encoded keys that the reply will contain.
    found: Reply,
}

impl Listing {
    pub(super) fn new(job: Job, spec: &Spec, args: &[&[u8]]) -> Result<Self, Error> {
        let (pattern, kind) = match spec.name {
            "keys" => (Some(args[1]), None),
            "scan" => ScanOptions::parse(&args[1..], true).map(|it| (it.pattern, it.kind))?,
            "flushdb" => check_flush_mode(args).map(|()| (None, None))?,
            _ => (None, None),
        };
        Ok(Self {
            prefix: stored_key(job.db, b"")?,
            job,
            name: spec.name,
            pattern: pattern.filter(|&pattern| pattern != b"*").map(<[u8]>::to_vec),
            kind: kind.map(<[u8]>::to_vec),
            after: None,
            call: None,
            count: 0,
            found: Reply::default(),
        })
    }

    pub(super) const fn has_started(&self) -> bool {
        self.call.is_some()
    }

    pub(super) fn error_reply(&self, error: &strong::Error) -> Error {
        if self.name == "flushdb" && self.count > 0 {
            return Error::new(format!("ERR FLUSHDB deleted only some keys; repeat it: {error}"));
        }
        error_reply(error, self.name == "flushdb" && self.has_started())
    }

    fn next_page(&self) -> Txn {
        let (prefix, after) = (self.prefix.clone(), self.after.clone());
        let op = match self.name {
            "flushdb" => Op::DeletePrefix(prefix),
            _ => Op::Scan { prefix, after, limit: PAGE_KEYS_MAX, with_values: self.kind.is_some() },
        };
        Txn { then: vec![op], ..Txn::default() }
    }

    /// Takes in the result of a page, and returns whether another follows.
    fn add_page(
        &mut self,
        result: Option<OpResult>,
        rng: &mut fastrand::Rng,
    ) -> Result<bool, strong::Error> {
        match result {
            Some(OpResult::Deleted(count)) => {
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                self.count = self.count.saturating_add(count);
                Ok(count >= PREFIX_DELETIONS_MAX)
            }
            Some(OpResult::Page(mut page, has_more)) => {
                page.iter().for_each(|(key, value)| self.add_key(key.key(), value, rng));
                self.after = page.pop().map(|(key, _)| key);
                Ok(has_more && self.after.is_some())
            }
            _ => Err(unexpected_reply()),
        }
    }

    fn add_key(&mut self, key: &[u8], value: &Value, rng: &mut fastrand::Rng) {
        let has_kind =
            |wanted| Kind::of_image(&value.bytes).is_some_and(|it| is(wanted, it.name()));
        if !(self.kind.as_deref().is_none_or(has_kind)
            && self.pattern.as_ref().is_none_or(|pattern| glob_matches(pattern, key)))
        {
            return;
        }
        self.count += 1;
        match self.name {
            "keys" | "scan" => self.found.bulk(key),
            // Reservoir sampling.
            "randomkey" if rng.usize(..self.count) == 0 => {
                self.found.bytes.clear();
                self.found.bulk(key);
            }
            _ => {}
        }
    }

    fn write(&self, reply: &mut Reply) {
        match self.name {
            "flushdb" => reply.ok(),
            "dbsize" => reply.integer(self.count),
            "randomkey" if self.count == 0 => reply.null(),
            "keys" => reply.array(self.count),
            "scan" => {
                reply.array(2);
                reply.bulk(b"0");
                reply.array(self.count);
            }
            _ => {}
        }
        reply.raw(&self.found.bytes);
    }
}

impl Engine {
    /// Takes a listing as far as it can go without waiting. Returns `false` if it has ended.
    pub(super) fn advance_listing(&mut self, group: &Group, listing: &mut Listing) -> bool {
        let Some(client) = self.clients.get(listing.job.id) else { return false };
        let mut reply = Reply::new(client.output.reply.protocol);
        match self.poll_listing(group, listing) {
            Ok(false) => return true,
            Ok(true) => {
                listing.write(&mut reply);
                let (lengths, db) = (vec![reply.bytes.len()], listing.job.db);
                let outcome = Outcome { replies: reply.bytes, lengths, db, ..Outcome::default() };
                self.complete_job(&listing.job, outcome);
            }
            Err(error) => self.fail_job(&listing.job, &error),
        }
        false
    }

    /// Returns whether the last page has arrived.
    fn poll_listing(&mut self, group: &Group, listing: &mut Listing) -> Result<bool, Error> {
        loop {
            let Some(call) = &mut listing.call else {
                if listing.job.is_late(self.now) {
                    return Err(listing.error_reply(&abandoned("the time limit was reached")));
                }
                listing.call =
                    Some(group.call(listing.next_page(), listing.job.deadline - self.now));
                continue;
            };
            let Some(result) = group.poll(call) else { return Ok(false) };
            let has_more =
                result.and_then(|mut it| listing.add_page(it.results.pop(), &mut self.rng));
            let has_more = has_more.map_err(|error| listing.error_reply(&error))?;
            let max = self.config.max_output_bytes;
            if listing.found.bytes.len() > max {
                return Err(Error::new(format!(
                    "ERR the reply exceeds the output limit of {max} bytes; use a narrower pattern"
                )));
            }
            if !has_more {
                return Ok(true);
            }
            listing.call = None;
        }
    }
}
