//! Runs the requests of strong databases, as optimistic transactions on the Raft group.
//!
//! The client's own agent reads the keys of a request, runs its commands on a scratch keyspace, and
//! commits the changes if no key's revision has changed. Otherwise it runs them again. A request
//! that changes nothing is linearizable by its read. Neither the replicas nor their leader take part.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `job` | A request's keys and deadline, and the errors that end it |
//! | `queue` | Groups this agent's requests by key, so that they do not conflict |
//! | `batch` | The attempts of one such group |
//! | `scratch` | Runs the commands of one attempt |
//! | `claim` | Turns for agents that contend for a key |
//! | `watch` | `WATCH`, by revision |
//! | `listing` | Commands on a whole database |

mod batch;
mod claim;
mod deadlines;
mod job;
mod listing;
mod queue;
mod scratch;
mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::task::Waker;
use std::time::Duration;

use weft::strong::Client;

use self::batch::Batch;
use self::job::{Group, Job, NOT_EXECUTED};
use self::listing::Listing;
use self::queue::Queue;
use self::watch::Watch;
use super::Engine;
use super::client::{Activity, ClientId};
use crate::command::{self, Error};
use crate::leader::Outcome;

/// The most batches in flight, which stays well within the window of the process's session.
const BATCHES_MAX: usize = 256;

/// The requests to strong databases. Each client has at most one, which bounds the queues.
#[derive(Default)]
pub(super) struct Strong {
    /// `None` if this agent has no strong database.
    group: Option<Group>,
    queue: Queue,
    batches: Vec<Batch>,
    /// Only the first one runs, because each can buffer as much as a client's output.
    listings: VecDeque<Listing>,
    pub(super) watches: BTreeMap<ClientId, Watch>,
}

impl Engine {
    /// Connects the strong databases, if there are any, to the group. The waker must cause a pass.
    pub(crate) fn with_group(mut self, group: Option<(Client, Waker)>) -> Self {
        self.strong.group = group.map(|(client, waker)| Group::new(client, waker));
        self
    }

    /// Queues the pending request of a client.
    pub(super) fn submit_strong(&mut self, id: ClientId) -> Result<(), Error> {
        let client = &self.clients[id];
        let Activity::Requesting(pending) = &client.activity else { return Ok(()) };
        if client.tracking.is_some() {
            return Err(Error::fixed(
                "ERR a strong database does not support client-side caching; use a connection \
                 without CLIENT TRACKING",
            ));
        }
        let request = &pending.request;
        let mut job = Job::new(id, request, pending.deadline)?;
        let args = request.commands.iter().next().unwrap_or_default();
        let spec = args.first().and_then(|name| command::find(name));
        if let Some(spec) = spec.filter(|spec| command::covers_database(spec)) {
            self.strong.listings.push_back(Listing::new(job, spec, &args)?);
            return Ok(());
        }
        // A watch records revisions, which the writes of other requests in a batch do not have yet.
        job.is_alone = client.watches > 0;
        if let Some(watch) = self.strong.watches.get(&id).filter(|_| pending.queued.is_some()) {
            watch.keys().try_for_each(|key| job.add_key(key.key()))?;
        }
        self.strong.queue.push(job);
        Ok(())
    }

    /// Handles the group's replies, and starts the requests that can start.
    pub(super) fn step_strong(&mut self) {
        let Strong { queue, batches, listings, .. } = &self.strong;
        if queue.is_empty() && batches.is_empty() && listings.is_empty() {
            return;
        }
        let Some(group) = self.strong.group.take() else { return };
        let mut batches = take(&mut self.strong.batches);
        let mut fresh = 0;
        loop {
            let mut advanced = batches.split_off(fresh);
            advanced.retain_mut(|batch| self.advance_batch(&group, batch));
            batches.append(&mut advanced);
            fresh = batches.len();
            let groups = self.strong.queue.take_groups(BATCHES_MAX - fresh);
            if groups.is_empty() {
                break;
            }
            batches.extend(groups.into_iter().map(|jobs| Batch::new(jobs, self.rng.u64(..))));
        }
        self.strong.batches = batches;
        while let Some(mut listing) = self.strong.listings.pop_front() {
            if self.advance_listing(&group, &mut listing) {
                self.strong.listings.push_front(listing);
                break;
            }
        }
        self.strong.group = Some(group);
    }

    /// Fails the queued requests that can no longer start at `now`, and at shutdown all others.
    pub(super) fn expire_strong(&mut self, now: Duration) {
        let is_over = |job: &Job| job.is_late(now) || self.clients.get(job.id).is_none();
        let mut jobs = self.strong.queue.remove(is_over);
        let listings = take(&mut self.strong.listings).into_iter();
        let (over, kept): (VecDeque<_>, _) =
            listings.partition(|listing| !listing.has_started() && is_over(&listing.job));
        self.strong.listings = kept;
        jobs.extend(over.into_iter().map(|listing| listing.job));
        jobs.iter().for_each(|job| self.fail_job(job, &NOT_EXECUTED));
        if now == Duration::MAX {
            let stopped = job::abandoned("the agent is shutting down");
            for mut batch in take(&mut self.strong.batches) {
                self.fail_batch(&mut batch, &stopped);
            }
            for listing in take(&mut self.strong.listings) {
                self.fail_job(&listing.job, &listing.error_reply(&stopped));
            }
        }
    }

    fn fail_job(&mut self, job: &Job, error: &Error) {
        if self.clients.get(job.id).is_some() {
            self.fail_request(job.id, error);
        }
    }

    fn complete_job(&mut self, job: &Job, outcome: Outcome) {
        if self.clients.get(job.id).is_some()
            && let Some(pending) = self.abandon_request(job.id)
        {
            self.complete(job.id, pending, outcome);
            self.runnable.push(job.id);
        }
    }
}
