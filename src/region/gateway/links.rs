//! Gateway connections: accepting, dialling and frame dispatch.
//!
//! Each connection runs as a session task that exports the records the remote gateway requests and
//! republishes the records it receives.

use std::collections::{BTreeSet, VecDeque};
use std::convert::identity;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use weft_proto::id::Label;

use super::connection::{BARRIERS_MAX, Connection};
use super::election::PathAdvertiser;
use super::{Inner, Session};
use crate::bugs::Bug;
use crate::log;
use crate::region::bypass::bypassed;
use crate::region::channel::{Receiver, Sender, accept, dial};
use crate::region::delayed::{DelayReceiver, DelaySender, delay_queue};
use crate::region::export::{CATCH_UP_INTERVAL, Exporter};
use crate::region::first_link::unwritten_namespaces;
use crate::region::frame::{Frame, Frames};
use crate::region::key_requests::{KeyRequestAdvertiser, import_key_requests};
use crate::region::progress::QUERY_BYTES_MAX;
use crate::region::routes::PATHS_MAX;
use crate::runtime::streams::Incoming;
use crate::runtime::{AbortHandle, TaskSet};
use crate::watch::{Cursor, WatchBatch, WatchFilter};

/// The time limit for a handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes. A further connection aborts the oldest, so that
/// silent clients cannot lock out gateways.
pub(super) const HANDSHAKES_MAX: usize = 64;
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of connections per remote region, which allows a few for each of its
/// gateways.
const SESSIONS_MAX: usize = 64;
/// The time limit for connecting to one resolved address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The reconnect backoff is reset once a connection has lasted this long.
const STABLE_AFTER: Duration = Duration::from_secs(1);
const DIAL_BACKOFF: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(3),
];
/// A link must be down for this long before the log warns. Gateways start in any order, restart,
/// and reconnect when routes change.
pub(super) const DOWN_WARN_AFTER: Duration = Duration::from_secs(10);
/// The explanation of a connection that closes during the handshake.
pub(super) const REFUSED: &str = "the remote gateway refused the handshake; check the link key, \
                                  region and cluster name, or see its log";

impl Inner {
    pub(super) async fn listen(self: Arc<Self>, mut listener: Incoming) {
        let mut handshakes = TaskSet::<Option<(String, Sender, Receiver)>>::new(&self.runtime);
        let mut links = TaskSet::new(&self.runtime);
        // Handshakes in progress, oldest first.
        let mut pending = VecDeque::<AbortHandle>::new();
        loop {
            let (stream, from) = tokio::select! {
                biased;
                Some(_) = links.join_next() => continue,
                Some(result) = handshakes.join_next() => {
                    if let Some(Some((region, sender, receiver))) = result {
                        let inner = Arc::clone(&self);
                        links.spawn(async move { inner.serve(&region, sender, receiver).await });
                    }
                    continue;
                }
                Some(accepted) = listener.next() => match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        log::warn!(%error, "cannot accept gateway connections; retrying");
                        self.runtime.sleep(DIAL_BACKOFF[2]).await;
                        continue;
                    }
                },
            };
            pending.retain(|handshake| !handshake.is_aborted());
            if pending.len() >= HANDSHAKES_MAX
                && let Some(oldest) = pending.pop_front()
            {
                oldest.abort();
            }
            let inner = Arc::clone(&self);
            pending.push_back(handshakes.spawn(async move {
                let key_of = |region: &str| inner.keys.get(region).cloned();
                let (cluster, local) = (inner.mesh.common_name(), inner.region.as_str());
                let accepted = accept(&inner.runtime, stream, cluster, local, key_of);
                let accepted = inner.runtime.timeout(HANDSHAKE_TIMEOUT, accepted).await;
                let accepted = accepted.map_err(io::Error::from).and_then(identity);
                accepted
                    .inspect_err(|error| {
                        let error = error.to_string();
                        log::warn!(%from, error, "refused a gateway connection");
                    })
                    .ok()
            }));
        }
    }

    pub(super) async fn keep_dialling(self: Arc<Self>, region: String, addr: String) {
        let (mut attempts, mut last_warning, mut warn_at) =
            (0, String::new(), self.runtime.now() + DOWN_WARN_AFTER);
        while self.mesh.is_running() {
            let why = match self.dial(&region, &addr).await {
                Ok((sender, receiver)) => {
                    let start = self.runtime.now();
                    let result = Arc::clone(&self).serve(&region, sender, receiver).await;
                    if self.runtime.since(start) >= STABLE_AFTER {
                        (attempts, last_warning, warn_at) =
                            (0, String::new(), self.runtime.now() + DOWN_WARN_AFTER);
                    }
                    result
                        .map_or_else(|error| error.to_string(), |()| "connection closed".to_owned())
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => REFUSED.to_owned(),
                Err(error) => error.to_string(),
            };
            self.dial_errors().insert(region.clone(), why.clone());
            if last_warning != why && self.runtime.now() >= warn_at && self.mesh.is_running() {
                last_warning.clone_from(&why);
                let (region, addr) = (region.clone(), addr.clone());
                log::warn!(region, addr, why, "no link to remote gateway; retrying");
            }
            self.runtime.sleep(DIAL_BACKOFF[attempts.min(DIAL_BACKOFF.len() - 1)]).await;
            attempts += 1;
        }
    }

    async fn dial(&self, region: &str, addr: &str) -> io::Result<(Sender, Receiver)> {
        let key = self.keys.get(region).ok_or(io::ErrorKind::NotFound)?;
        let (runtime, names) = (&self.runtime, (self.region.as_str(), region));
        let mut last_error = io::Error::from(io::ErrorKind::NotFound);
        for addr in runtime.streams().resolve(addr).await? {
            match runtime
                .timeout(CONNECT_TIMEOUT, runtime.streams().connect(addr))
                .await
                .map_err(io::Error::from)
            {
                Ok(Ok(stream)) => {
                    let dialled = dial(runtime, stream, self.mesh.common_name(), names, key);
                    return runtime.timeout(HANDSHAKE_TIMEOUT, dialled).await?;
                }
                Ok(Err(error)) | Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Runs a session with a remote gateway until either side disconnects.
    pub(super) async fn serve(
        self: Arc<Self>,
        region: &str,
        sender: Sender,
        receiver: Receiver,
    ) -> io::Result<()> {
        let region = Label::new(region).map_err(io::Error::other)?;
        let in_region = |session: &&Session| session.region == region;
        if self.sessions().values().filter(in_region).count() >= SESSIONS_MAX {
            return Err(io::Error::other(format!(
                "too many connections to this region (limit {SESSIONS_MAX})"
            )));
        }
        let connection = Arc::new(Connection::new(sender));
        let (inner, remote, task_connection) =
            (Arc::clone(&self), region.clone(), Arc::clone(&connection));
        let task = self
            .runtime
            .spawn(async move { inner.run_session(&remote, &task_connection, receiver).await });
        let id = self.next_session_id.fetch_add(1, Relaxed);
        let session = Session { region, connection, imports: false, task: task.abort_handle() };
        self.sessions().insert(id, session);
        self.sessions_changed.notify_one();
        // The guard also runs if this future is cancelled.
        let _guard = SessionGuard { inner: &self, id };
        task.await.unwrap_or_else(|| Err(io::Error::other("this gateway reset the connection")))
    }

    /// Reads and dispatches the frames of one connection.
    async fn run_session(
        self: Arc<Self>,
        region: &Label,
        connection: &Arc<Connection>,
        mut receiver: Receiver,
    ) -> io::Result<()> {
        let mut tasks = TaskSet::new(&self.runtime);
        let delay = (!self.source_lag.is_zero()).then(|| {
            let (delay, delayed) = delay_queue(&self.runtime, self.source_lag);
            self.runtime.spawn(Arc::clone(&self).reapply_delayed(Arc::clone(connection), delayed));
            delay
        });
        tasks.spawn(Arc::clone(&self).schedule_anti_entropy(Arc::clone(connection)));
        tasks.spawn(Arc::clone(&self).send_heartbeats(region.clone(), Arc::clone(connection)));
        loop {
            let frame = tokio::select! {
                biased;
                Some(result) = tasks.join_next() => {
                    result.ok_or_else(|| io::Error::other("a task of the link panicked"))??;
                    continue;
                }
                frame = receiver.next() => frame?,
            };
            let (inner, task_connection) = (Arc::clone(&self), Arc::clone(connection));
            let has_capacity = tasks.len() < BARRIERS_MAX;
            let (decoded, trailer) = postcard::take_from_bytes(&frame).map_err(io::Error::other)?;
            match decoded {
                // The subscription was overtaken by its own cancellation.
                Frame::Subscribe { .. } if connection.is_unsubscribed.load(Relaxed) => {}
                Frame::Subscribe { after, relayed } => {
                    if connection.is_exporting.swap(true, Relaxed) {
                        return Err(io::Error::other(
                            "the remote gateway requested a second export",
                        ));
                    }
                    let is_first = after.is_none();
                    // A cursor that is malformed, or was saved for different namespaces, counts as
                    // none.
                    let after = after.and_then(|text| self.carried.parse_cursor(text));
                    let mut resumed = self.resumed.lock().unwrap_or_else(PoisonError::into_inner);
                    resumed.entry(region.clone()).or_insert_with(|| after.is_some());
                    let relayed = relayed.into_iter().take(PATHS_MAX).map(ToOwned::to_owned);
                    tasks.spawn(inner.export(
                        region.clone(),
                        relayed.collect(),
                        after,
                        is_first,
                        task_connection,
                    ));
                }
                Frame::Unsubscribe => {
                    connection.is_unsubscribed.store(true, Relaxed);
                    connection.is_exporting.store(false, Relaxed);
                }
                Frame::Heartbeat(echo_ns) => {
                    import_key_requests(trailer, &self.importer.registry, &self.carried);
                    self.respond_to_heartbeat(connection, echo_ns).await?;
                }
                Frame::TokenRequest { id, token } if has_capacity => {
                    let Ok(token) = token.parse() else { continue };
                    tasks.spawn(async move {
                        inner.respond_to_token_request(&task_connection, (id, token)).await
                    });
                }
                Frame::StatusRequest { .. } | Frame::StatusResponse { .. }
                    if frame.len() > QUERY_BYTES_MAX => {}
                Frame::StatusRequest { id, fingerprint, query } if has_capacity => {
                    // The records may have been skipped if this gateway carries different
                    // namespaces or has stopped importing.
                    let imports = task_connection.import_source.get().is_some()
                        && !task_connection.is_import_stopped.load(Relaxed);
                    let query =
                        (imports && fingerprint == self.carried.fingerprint()).then_some(query);
                    // Respond in a separate task, so that reading continues while the link is
                    // congested.
                    tasks.spawn(inner.respond_to_status_request(task_connection, id, query));
                }
                Frame::AntiEntropyRequest(request)
                    if !connection.is_serving_anti_entropy.swap(true, Relaxed) =>
                {
                    tasks.spawn(inner.respond_to_anti_entropy(
                        task_connection,
                        region.clone(),
                        request.to_vec(),
                    ));
                }
                Frame::TokenRequest { .. }
                | Frame::StatusRequest { .. }
                | Frame::AntiEntropyRequest(_) => {}
                Frame::AntiEntropyResponse(response) => {
                    connection.deliver_anti_entropy_response(response).await
                }
                Frame::StatusResponse { id, progress } => connection.complete_request(id, progress),
                Frame::TokenResponse { id, fingerprint }
                    if fingerprint == self.carried.fingerprint() =>
                {
                    connection.complete_request(id, None);
                }
                Frame::TokenResponse { .. } => {}
                Frame::Paths(paths) => {
                    let paths = &paths[..paths.len().min(PATHS_MAX)];
                    self.importer.shared.set_paths(region, paths).await;
                }
                _ if connection.is_import_stopped.load(Relaxed) => {}
                decoded => {
                    self.import_frame(connection, delay.as_ref(), &frame, &decoded, trailer).await?
                }
            }
        }
    }

    /// Periodically sends a heartbeat and advertises this region's routes.
    async fn send_heartbeats(
        self: Arc<Self>,
        region: Label,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let mut advertiser = PathAdvertiser::new(region);
        let (registry, mut key_requests) =
            (&self.importer.registry, KeyRequestAdvertiser::default());
        loop {
            let pause = self.runtime.sleep(HEARTBEAT_INTERVAL);
            let mut frames = Frames::default();
            advertiser.advertise(&self, &mut frames)?;
            let heartbeat = Frame::Heartbeat(registry.time().now().as_nanos());
            match key_requests.poll(registry, &self.carried) {
                Some(requests) => frames.push_with(&heartbeat, requests)?,
                None => frames.push(&heartbeat)?,
            }
            connection.send(&frames).await?;
            pause.await;
        }
    }

    /// Imports a frame, and adds it to the delay queue if there is one.
    async fn import_frame(
        &self,
        connection: &Connection,
        delay: Option<&DelaySender>,
        bytes: &[u8],
        frame: &Frame<'_>,
        trailer: &[u8],
    ) -> io::Result<()> {
        let Some(from) = connection.import_source.get() else { return Ok(()) };
        self.count_received(&from.region, connection, frame);
        if let Frame::Checkpoint(text) = frame
            && !self.carried.is_own_cursor(text)
            && !connection.namespaces_differ.swap(true, Relaxed)
        {
            let region = from.region.clone();
            log::warn!(
                %region,
                "remote gateway carries different namespaces; only those that both gateways carry \
                 are forwarded"
            );
        }
        if let Some(delay) = delay {
            delay.add(bytes).await;
            // Checkpoints and freshness reports only hold once the local databases have caught up.
            if !matches!(frame, Frame::Records(_) | Frame::Flush(_)) {
                self.importer.track_gaps(&connection.gaps, frame);
                return Ok(());
            }
        }
        let count = self
            .importer
            .import(from, &connection.gaps, frame, trailer)
            .await
            .map_err(io::Error::other)?;
        self.update_history(&from.region, frame);
        if let Frame::Flush(names) = frame {
            self.counters.cleared.fetch_add(1, Relaxed);
            let (region, names) = (from.region.clone(), names.join(" "));
            if connection.is_initial_import.swap(false, Relaxed) {
                log::info!(
                    %region,
                    names,
                    "importing without a saved cursor; flushed the carried namespaces once"
                );
            } else {
                log::warn!(
                    %region,
                    names,
                    "records from the remote region are missing; flushed the affected namespaces"
                );
            }
        } else {
            self.counters.imported.fetch_add(count as u64, Relaxed);
        }
        Ok(())
    }

    /// Reapplies frames once the local databases have caught up with them.
    async fn reapply_delayed(
        self: Arc<Self>,
        connection: Arc<Connection>,
        mut delayed: DelayReceiver,
    ) {
        while let Some((frame, is_stopped)) = delayed.next().await {
            let (Ok((frame, trailer)), Some(from)) =
                (postcard::take_from_bytes(&frame), connection.import_source.get())
            else {
                continue;
            };
            let is_stopped = is_stopped || connection.is_import_stopped.load(Relaxed);
            // The next importer receives its own checkpoints and freshness reports.
            if is_stopped && !matches!(frame, Frame::Records(_) | Frame::Flush(_)) {
                continue;
            }
            if self.importer.reapply(from, &frame, trailer).await.is_err() {
                return;
            }
            self.update_history(&from.region, &frame);
        }
    }

    /// Exports the records of this region and of the `relayed` regions from a cursor onwards, until
    /// the remote gateway unsubscribes or the link or mesh closes. `is_first` means that it sent no
    /// cursor, not even an unusable one.
    async fn export(
        self: Arc<Self>,
        destination: Label,
        relayed: BTreeSet<String>,
        after: Option<Cursor>,
        is_first: bool,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let regions = self.regions();
        let horizon = |other: &String| Some((other.clone(), regions.horizon([other]).ok()?));
        *connection.relayed.lock().unwrap_or_else(PoisonError::into_inner) =
            relayed.iter().filter_map(horizon).collect();
        let (start, replicas) = (self.runtime.now(), Arc::clone(&self.importer.replicas));
        let mut exporter = Exporter::new(replicas, destination.clone(), relayed, after.is_none());
        exporter.bugs = self.importer.bugs;
        let after = after.map(|cursor| match self.mesh.view() {
            Some(view) if !Bug::TrustsCursorTime.is(exporter.bugs) => {
                cursor.dated_without_clocks(&view.status.name, view.status.boot)
            }
            _ => cursor,
        });
        let filter = after.into_iter().fold(WatchFilter::all(), WatchFilter::after);
        let mut watch = self.mesh.watch(filter).await;
        if is_first {
            exporter.unwritten = unwritten_namespaces(&self.mesh, &self.carried, &exporter).await;
        }
        // Values may predate the cursor, and an importer without a replica cannot know of them.
        let replicated = self.importer.replicated_to(destination.as_str());
        if !replicated.is_empty() {
            exporter.push_barrier(&mut watch, Frames::single(&Frame::ValuesMissing(replicated))?);
        }
        let mut live = self.mesh.watch_batches();
        let (mut next_catch_up, mut next_routes) = (start, start);
        while !connection.is_unsubscribed.load(Relaxed) {
            if self.runtime.now() >= next_routes {
                next_routes = self.runtime.now() + HEARTBEAT_INTERVAL;
                let (shared, name) = (&self.importer.shared, destination.as_str());
                let expected = self.keys.keys().chain(exporter.bypassed.iter().take(PATHS_MAX));
                exporter.bypassed =
                    bypassed((name, &shared.paths(name)), &shared.routes(&self.mesh), expected);
            }
            for frames in connection.take_barriers() {
                exporter.push_barrier(&mut watch, frames);
            }
            let (mut high_priority, mut overtaking) = (Frames::default(), 0);
            while let Some(batch) = live.try_next() {
                if let WatchBatch::Applied(batch) = batch {
                    overtaking +=
                        exporter.encode_high_priority(&self.carried, &batch, &mut high_priority)?;
                }
            }
            let (mut frames, before) = (Frames::default(), exporter.records_exported);
            exporter.pushes_expire_before = self.runtime.wall().saturating_sub(self.push_ttl);
            let has_more = exporter.encode(
                &self.carried,
                self.runtime.since(start),
                &mut watch,
                &mut frames,
            )?;
            self.counters.exported.fetch_add(exporter.records_exported - before, Relaxed);
            let overtakes = overtaking > 0 && (has_more || watch.is_behind());
            exporter.sent.invalidations_sent += if overtakes { overtaking } else { 0 };
            self.add_traffic(&destination, std::mem::take(&mut exporter.sent));
            if overtakes {
                connection.send(&high_priority).await?;
            }
            if !frames.0.is_empty() {
                connection.send(&frames).await?;
            }
            if has_more {
                if watch.caught_up() == 0 {
                    self.runtime.sleep_until(next_catch_up).await;
                    next_catch_up = self.runtime.now() + CATCH_UP_INTERVAL;
                }
                continue;
            }
            tokio::select! {
                biased;
                is_open = watch.changed() => if !is_open { return Ok(()) },
                () = connection.barrier_added.notified() => {}
                () = self.runtime.sleep_until(start + exporter.checkpoint_deadline()) => {}
            }
        }
        Ok(())
    }
}

/// Removes a session and aborts its task when dropped.
struct SessionGuard<'a> {
    inner: &'a Inner,
    id: u64,
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.inner.sessions().remove(&self.id) {
            session.task.abort();
            session.connection.close();
        }
        self.inner.sessions_changed.notify_one();
    }
}
