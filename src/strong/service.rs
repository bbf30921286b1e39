//! Connects a strong-mode [`Node`] to the handles and to the channels of an extension. It has no
//! thread and does no disk I/O, so the simulator runs the same code.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use weft_strong::{
    Backup, CallId, Config, DiskWrite, Error, Fault, LockEvent, Node, Now, Outage, Output, Reply,
    Status,
};

use super::client::Client;
use super::findings;
use super::inbox::{Inbox, Input};
use super::lease::Leases;
use super::progress::Reporter;
use super::slot::Sender;
use crate::extension::{After, Event, Extension, MemberId};
use crate::log;
use crate::registry::Registry;

/// The name of the extension that carries the messages of strong mode.
pub(crate) const EXTENSION_NAME: &str = "weft.strong";
/// How long a new service waits for seeds that are silent, or for a first member. Peers contact a
/// silent seed or a lost member again after about a second.
const CONTACT_WAIT: Duration = Duration::from_secs(2);
/// How long a peer that has met a seed waits to learn of the seed's members: five gossip periods.
const GOSSIP_WAIT: Duration = Duration::from_millis(500);
/// How long leaving waits for the handover of the leadership and for releases.
const LEAVE_WAIT: Duration = Duration::from_secs(1);
/// The log message and error after a panic of the service.
const FAILED: &str = "this peer's strong mode has failed; restart the process";

/// One peer's part in strong mode. Dropping it ends all calls, lock requests and leases.
pub(crate) struct Service {
    node: Node<MemberId>,
    /// `None` in a standalone mesh.
    extension: Option<Extension>,
    registry: Arc<Registry>,
    inbox: Arc<Inbox>,
    replies: BTreeMap<CallId, Sender<Reply>>,
    statuses: BTreeMap<CallId, Sender<Status>>,
    backups: BTreeMap<CallId, Sender<Backup>>,
    locks: BTreeMap<CallId, Reporter>,
    leases: Leases,
    /// The faults that have been published.
    faults: Vec<Fault>,
    write: Option<Box<DiskWrite>>,
    written: Option<Result<(), String>>,
    started_at: Duration,
    /// When the wait for other peers ends, while it lasts.
    discovering_until: Option<Duration>,
    is_leaving: bool,
    leave_by: Option<Duration>,
    has_left: bool,
    // Buffers that are empty between steps.
    inputs: Vec<(CallId, Input)>,
    sends: Vec<(MemberId, Vec<u8>)>,
}

impl Service {
    /// Creates a service and its first handle. `waker` is called when a handle has queued an input.
    pub(crate) fn new(
        config: Config,
        extension: Option<Extension>,
        registry: &Arc<Registry>,
        waker: Waker,
        wall_us: u64,
    ) -> (Self, Client) {
        let inbox = Arc::new(Inbox::new(registry.time(), waker));
        let started_at = inbox.now();
        let is_real_voter = config.voter.is_some() && !registry.runtime.is_simulated();
        let mut node = Node::new(config, Now { at: started_at, wall_us });
        node.set_boot_id(is_real_voter.then(super::disk::boot_id).flatten());
        inbox.set_metrics(node.metrics());
        let service = Self {
            node,
            extension,
            registry: Arc::clone(registry),
            inbox: Arc::clone(&inbox),
            replies: BTreeMap::new(),
            statuses: BTreeMap::new(),
            backups: BTreeMap::new(),
            locks: BTreeMap::new(),
            leases: Leases::default(),
            faults: Vec::new(),
            write: None,
            written: None,
            started_at,
            discovering_until: None,
            is_leaving: false,
            leave_by: None,
            has_left: false,
            inputs: Vec::new(),
            sends: Vec::new(),
        };
        (service, Client { inbox, membership: None })
    }

    /// Runs one pass. Call it after a waker was called, after a write has completed, after
    /// [`leave`](Self::leave), and at the [deadline](Self::deadline).
    pub(crate) fn step(&mut self, wall_us: u64) {
        let mut inputs = take(&mut self.inputs);
        if self.inbox.take(&mut inputs) {
            self.leave();
        }
        let update = self.extension.as_mut().map(Extension::poll).unwrap_or_default();
        // Times to live count from this reading, so it must follow the collection of the inputs.
        let now = self.inbox.now();
        // Read first, so that a seed that answers during this pass ends only one of the two waits.
        let awaits_seeds = self.awaits_seeds();
        self.discovering_until = self.discovery_end().filter(|&end| now < end);
        let is_discovering = update.is_discovering || self.discovering_until.is_some();
        self.node.begin(Now { at: now, wall_us }, is_discovering);
        self.node.set_awaits_seeds(awaits_seeds);
        self.node.set_relayed(&update.relayed);
        self.node.set_isolation(self.registry.isolation.load_full());

        if let Some(result) = self.written.take() {
            self.node.handle_written(result);
        }
        update.events.into_iter().for_each(|event| self.handle_event(event));
        inputs.drain(..).for_each(|(id, input)| self.handle_input(id, input));
        self.inputs = inputs;
        if let Some(namespaces) = self.leases.take_change() {
            self.node.lease(namespaces);
        }
        if self.is_leaving && self.leave_by.is_none() {
            self.leave_by = Some(now + LEAVE_WAIT);
            self.node.leave();
        }
        self.node.finish();

        self.perform_outputs();
        self.leases.housekeep(now);
        self.has_left |=
            update.is_stopped || self.leave_by.is_some_and(|by| now >= by || self.node.has_left());
    }

    /// Returns the write that the disk must perform next.
    pub(crate) const fn take_write(&mut self) -> Option<Box<DiskWrite>> {
        self.write.take()
    }

    /// Reports the result of a write. It takes effect in the next step.
    pub(crate) fn handle_written(&mut self, result: Result<(), String>) {
        self.written = Some(result);
    }

    /// Returns when the next step is due without further input, on the registry's clock.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let leave_by = self.leave_by.filter(|_| !self.has_left);
        [self.node.deadline(), self.discovering_until, leave_by].into_iter().flatten().min()
    }

    /// Starts handing over the leadership and finishing releases in the next step.
    pub(crate) const fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns whether the service should be dropped, because it has finished leaving or the mesh
    /// has stopped.
    pub(crate) const fn has_left(&self) -> bool {
        self.has_left
    }

    #[cfg(feature = "sim")]
    pub(crate) fn metrics(&self) -> weft_strong::Metrics {
        self.node.metrics()
    }

    /// Returns the time by which this peer has had a chance to meet the members of its seeds.
    fn discovery_end(&self) -> Option<Duration> {
        self.extension.as_ref()?;
        let discovered = self.registry.discovered.load();
        let gossiped = discovered.last_met_at.map(|at| Duration::from_nanos(at.as_nanos()));
        let is_waiting = gossiped.is_none() || !discovered.silent_seeds.is_empty();
        let contacted = is_waiting.then_some(self.started_at + CONTACT_WAIT);
        gossiped.map(|at| at + GOSSIP_WAIT).max(contacted)
    }

    fn awaits_seeds(&self) -> bool {
        let discovered = self.registry.discovered.load();
        discovered.last_met_at.is_none() && !discovered.silent_seeds.is_empty()
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Up { member, .. } | Event::Reset(member) => self.node.handle_connected(member),
            Event::Down(member) => self.node.handle_disconnected(member),
            Event::Message { from, message } => self.node.handle_message(from, &message),
        }
    }

    fn handle_input(&mut self, id: CallId, input: Input) {
        match input {
            Input::Call(request, timeout, sender) => {
                self.replies.insert(id, sender);
                self.node.call(id, request, timeout);
            }
            Input::Status(sender) => {
                self.statuses.insert(id, sender);
                self.node.request_status(id);
            }
            Input::Backup(timeout, sender) => {
                self.backups.insert(id, sender);
                self.node.request_backup(id, timeout);
            }
            Input::Acquire(spec, timeout, reporter) => {
                self.locks.insert(id, reporter);
                self.node.acquire(id, spec, timeout);
            }
            Input::Subscribe(namespace, subscriber) => {
                self.leases.insert(namespace, id, subscriber);
            }
            Input::Cancel => {
                self.statuses.remove(&id);
                if self.replies.remove(&id).is_some() || self.backups.remove(&id).is_some() {
                    self.node.cancel(id);
                }
            }
            Input::Abandon => self.node.abandon(id),
            Input::Release => self.node.release(id),
            Input::Unsubscribe(namespace) => self.leases.remove(&namespace, id),
        }
    }

    /// Performs the node's outputs. Messages go last, so that no peer receives an acknowledgement
    /// before the local effect that it reports.
    fn perform_outputs(&mut self) {
        let faults = if self.is_leaving { Vec::new() } else { self.node.faults() };
        if faults != self.faults {
            findings::publish(&faults, &self.registry);
            self.faults = faults;
        }
        // A caller that has its reply finds it counted.
        self.inbox.set_metrics(self.node.metrics());
        while let Some(output) = self.node.poll_output() {
            if let Output::Reply(_, Err(error)) | Output::Lock(_, LockEvent::Failed(error)) =
                &output
                && matches!(
                    error,
                    Error::NotConfigured
                        | Error::Unavailable(_)
                        | Error::Indeterminate(_)
                        | Error::Full(_)
                )
                && self.faults.iter().all(|fault| matches!(fault, Fault::VoterMissing(_)))
            {
                self.registry.note_refusal("strong calls", error);
            }
            match output {
                Output::Send(to, message) => self.sends.push((to, message)),
                Output::Write(write) => self.write = Some(write),
                Output::Reply(id, result) => complete(&mut self.replies, id, result),
                Output::Status(id, status) => complete(&mut self.statuses, id, Ok(status)),
                Output::Backup(id, result) => complete(&mut self.backups, id, result),
                Output::Lock(id, event) => self.report(id, event),
                Output::Lease(event) => self.leases.apply(event),
                Output::Info(text) => log::info!("{text}"),
                Output::Problem(text) => log::warn!("{text}"),
            }
        }
        if let Some(extension) = &mut self.extension {
            self.sends.drain(..).for_each(|(to, bytes)| extension.send(to, bytes, After::Nothing));
        }
    }

    fn report(&mut self, id: CallId, event: LockEvent) {
        let is_last = !matches!(event, LockEvent::Held(..));
        if let Some(reporter) = self.locks.get(&id) {
            reporter.progress.report(event);
        }
        if is_last {
            self.locks.remove(&id);
        }
    }
}

fn complete<T>(senders: &mut BTreeMap<CallId, Sender<T>>, id: CallId, result: Result<T, Error>) {
    if let Some(sender) = senders.remove(&id) {
        sender.send(result);
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let failure = Outage::new(FAILED);
        if std::thread::panicking() {
            log::error!("{FAILED}");
            findings::publish(&[Fault::Refusal(FAILED.to_owned())], &self.registry);
            self.inbox.close(Error::Unavailable(failure.clone()));
        } else {
            self.inbox.close(Error::Stopped);
            self.node.stop();
            self.perform_outputs();
        }
        for sender in take(&mut self.replies).into_values() {
            sender.send(Err(Error::Indeterminate(failure.clone())));
        }
    }
}
