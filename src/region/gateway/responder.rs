//! Freshness and consistency-token requests, from remote gateways and from local peers.
//!
//! The response to a remote gateway is queued behind all records published before it, so receiving
//! it proves that those records have arrived. Local peers are given the resulting lag.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_cache::BootTime;
use weft_proto::id::Label;

use super::Inner;
use super::connection::Connection;
use crate::region::client::Asks;
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::{age_here, nanos};
use crate::region::import::Positions;
use crate::region::progress::INQUIRY_BYTES_MAX;
use crate::rpc::{Listener, Question};
use crate::types::ConsistencyToken;

/// The maximum time to wait for a token, which may be forged and never be reached.
pub(super) const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent waiting requests from local peers. Further requests are
/// refused, and the peers retry.
const WAITING_MAX: usize = 4_096;

fn answer(question: Question, answer: Option<impl Serialize>) {
    // A response that cannot be encoded is sent empty, which counts as no result.
    question.answer(postcard::to_allocvec(&answer).unwrap_or_default());
}

impl Inner {
    /// Responds to a heartbeat with the age of this peer's horizon, and the lag of each relayed
    /// region.
    pub(super) async fn promise_freshness(
        &self,
        connection: &Connection,
        said: u64,
    ) -> io::Result<()> {
        if !connection.is_exporting.load(Relaxed) {
            return Ok(());
        }
        // A first start does not delay the lag, except under the strict policy.
        let is_restart = self.resumed.lock().is_ok_and(|all| all.values().any(|&resumed| resumed));
        let is_strict = self.importer.registry.discovered.load().is_strict;
        if (is_restart || is_strict) && self.waits_to_be_found() {
            return Ok(());
        }
        // Skip this heartbeat if the age is unknown, for example under overload. The next one
        // follows soon.
        let Ok(Some(age)) = age_here(&self.importer.registry).await else { return Ok(()) };
        let carries = self.carried.print();
        connection.promise(&Frame::Fresh { said, age: nanos(age), region: None, carries })?;
        let others = connection.others.lock().unwrap_or_else(PoisonError::into_inner);
        let ages = others.iter().filter_map(|(name, horizon)| Some((name, horizon.age()?)));
        let ages: Vec<_> = ages.map(|(name, age)| (name.clone(), age)).collect();
        drop(others);
        ages.iter().try_for_each(|(name, age)| {
            connection.promise(&Frame::Fresh {
                said,
                age: nanos(*age),
                region: Some(name),
                carries,
            })
        })
    }

    /// Responds to a token request once all records covered by the local `token` have been sent.
    pub(super) async fn promise_token(
        &self,
        connection: &Connection,
        (number, token): (u64, ConsistencyToken),
    ) -> io::Result<()> {
        if self.reach(&token).await.is_none() {
            return Ok(());
        }
        connection.promise(&Frame::Reached { number, carries: self.carried.print() })
    }

    /// Updates the checkpoint history of `region`. All records before `frame` must have been
    /// republished.
    pub(super) fn hear(&self, region: &Label, frame: &Frame<'_>) {
        match *frame {
            // A flush of all carried namespaces makes earlier checkpoints unnecessary.
            Frame::Clear(ref names)
                if self.carried.all().iter().all(|name| names.contains(name)) =>
            {
                self.positions().insert(region.clone(), Positions::anew());
            }
            Frame::Position(cursor) => {
                let now = self.importer.registry.time().now();
                self.positions().entry(region.clone()).or_default().note(now, cursor);
            }
            _ => {}
        }
    }

    /// Serves requests from the peers of this region.
    pub(super) async fn answer(self: Arc<Self>, mut asked: Listener) {
        let mut waiting = JoinSet::new();
        loop {
            let question = tokio::select! {
                Some(_) = waiting.join_next() => continue,
                question = asked.recv() => question,
            };
            let Some(question) = question else { return };
            if question.bytes().len() > INQUIRY_BYTES_MAX {
                continue;
            }
            match postcard::from_bytes(question.bytes()) {
                Ok(Asks::Age(region)) => {
                    let freshness = self.importer.freshness(region);
                    answer(question, freshness);
                }
                Ok(Asks::Names) => answer(question, Some(self.regions().names())),
                Ok(Asks::Arrival { token, patience }) if waiting.len() < WAITING_MAX => {
                    let Ok(token) = token.parse() else { continue };
                    let inner = Arc::clone(&self);
                    waiting.spawn(async move {
                        let arrives = inner.arrival(&token);
                        let arrived = timeout(patience.min(PATIENCE_MAX), arrives).await;
                        answer(question, arrived.ok().flatten().map(|token| token.to_string()));
                    });
                }
                Ok(Asks::Progress { token, inquiry }) if waiting.len() < WAITING_MAX => {
                    let Ok(token) = token.parse() else { continue };
                    let (inner, patience) = (Arc::clone(&self), inquiry.patience.min(PATIENCE_MAX));
                    waiting.spawn(async move {
                        let told = timeout(patience, inner.send_on(&token, inquiry)).await;
                        answer(question, told.ok().flatten());
                    });
                }
                Ok(Asks::Resync(region)) if waiting.len() < WAITING_MAX => {
                    let Ok(region) = Label::new(region) else { continue };
                    let inner = Arc::clone(&self);
                    waiting.spawn(async move { answer(question, inner.resync(&region).await) });
                }
                _ => {}
            }
        }
    }

    /// Waits until the records covered by a remote region's token have been republished, and
    /// returns a local token that covers them.
    async fn arrival(&self, token: &ConsistencyToken) -> Option<ConsistencyToken> {
        let connection = {
            let sessions = self.sessions();
            let mut importing = sessions.values().filter(|session| session.imports);
            let of = |session: &&super::Session| Some(session.region.as_str()) == token.region();
            Arc::clone(&importing.find(of)?.connection)
        };
        let number = self.last_awaited.fetch_add(1, Relaxed);
        let is_reached = connection.wait_for(number);
        let frames = Frames::one(&Frame::Reach { number, token: &token.to_string() }).ok()?;
        // Send in a separate task, because cancelling a partly written message would break the
        // link.
        tokio::spawn(async move { connection.send(&frames).await });
        is_reached.await.ok()?;
        self.importer.registry.token_requests().issue().await.ok()
    }

    /// Waits until this peer has applied all records covered by a local token.
    pub(super) async fn reach(&self, token: &ConsistencyToken) -> Option<()> {
        let registry = &self.importer.registry;
        let until = registry.time().now().as_nanos().saturating_add(nanos(PATIENCE_MAX));
        registry.token_requests().reach(token, BootTime::from_nanos(until)).await.ok()
    }

    /// Flushes the carried namespaces in this region only, and schedules anti-entropy. Returns
    /// `None` if this gateway does not import from `region`.
    async fn resync(&self, region: &Label) -> Option<bool> {
        let brings = |session: &&super::Session| {
            let from = session.connection.from.get().filter(|_| session.imports);
            from.is_some_and(|from| from.region == *region || from.others.contains(region))
        };
        let connection = Arc::clone(&self.sessions().values().find(brings)?.connection);
        let all = Frame::Clear(self.carried.all());
        self.importer.note_gaps(&connection.gaps, &all);
        self.importer.take_again(connection.from.get()?, &all).await.ok().map(|_| true)
    }
}
