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

use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use weft_proto::id::Label;

use super::connection::{Connection, PROMISES_MAX};
use super::election::Ways;
use super::{Inner, Session};
use crate::log;
use crate::region::channel::{Receiver, Sender, accept, dial};
use crate::region::delayed::{Due, Later, later};
use crate::region::export::{Exporter, PORTION_EVERY};
use crate::region::frame::{Frame, Frames};
use crate::region::progress::INQUIRY_BYTES_MAX;
use crate::region::routes::PATHS_MAX;
use crate::watch::{Cursor, WatchBatch, WatchFilter};

/// The time limit for a handshake.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// The maximum number of concurrent handshakes. A further connection aborts the oldest, so that
/// silent clients cannot lock out gateways.
const HANDSHAKES_MAX: usize = 64;
const ALIVE_EVERY: Duration = Duration::from_millis(500);
/// The maximum number of connections per remote region, which allows a few for each of its
/// gateways.
const SESSIONS_MAX: usize = 64;
/// The time limit for connecting to one resolved address.
const ANSWERS: Duration = Duration::from_secs(1);
/// The reconnect backoff is reset once a connection has lasted this long.
const LASTS: Duration = Duration::from_secs(1);
const DIAL_PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(3),
];
/// A link must be down for this long before the log warns. Gateways start in any order, restart,
/// and reconnect when routes change.
const DOWN_WARNED: Duration = Duration::from_secs(10);

impl Inner {
    pub(super) async fn listen(self: Arc<Self>, listener: TcpListener) {
        let mut handshakes = JoinSet::<Option<(String, Sender, Receiver)>>::new();
        let mut links = JoinSet::new();
        // Handshakes in progress, oldest first.
        let mut waiting = VecDeque::<AbortHandle>::new();
        loop {
            let (stream, from) = tokio::select! {
                Some(_) = links.join_next() => continue,
                Some(ended) = handshakes.join_next() => {
                    if let Ok(Some((region, sender, receiver))) = ended {
                        let inner = Arc::clone(&self);
                        links.spawn(async move { inner.serve(&region, sender, receiver).await });
                    }
                    continue;
                }
                accepted = listener.accept() => match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        log::warn!(%error, "cannot accept gateway connections; retrying");
                        sleep(DIAL_PAUSES[2]).await;
                        continue;
                    }
                },
            };
            waiting.retain(|handshake| !handshake.is_finished());
            if waiting.len() >= HANDSHAKES_MAX
                && let Some(oldest) = waiting.pop_front()
            {
                oldest.abort();
            }
            let inner = Arc::clone(&self);
            waiting.push_back(handshakes.spawn(async move {
                let key_of = |region: &str| inner.keys.get(region).cloned();
                let accepted =
                    accept(stream, inner.mesh.common_name(), inner.region.as_str(), key_of);
                let accepted = timeout(HANDSHAKE, accepted).await;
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
        let (mut tries, mut said, mut warn_at) = (0, String::new(), Instant::now() + DOWN_WARNED);
        while self.mesh.is_running() {
            let why = match self.dial(&region, &addr).await {
                Ok((sender, receiver)) => {
                    let began = Instant::now();
                    let ended = Arc::clone(&self).serve(&region, sender, receiver).await;
                    if began.elapsed() >= LASTS {
                        (tries, said, warn_at) = (0, String::new(), Instant::now() + DOWN_WARNED);
                    }
                    ended
                        .map_or_else(|error| error.to_string(), |()| "connection closed".to_owned())
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    "the remote gateway refused the handshake; check the link key, region and \
                     cluster name, or see its log"
                        .to_owned()
                }
                Err(error) => error.to_string(),
            };
            self.troubles().insert(region.clone(), why.clone());
            if said != why && Instant::now() >= warn_at && self.mesh.is_running() {
                said.clone_from(&why);
                let (region, addr) = (region.clone(), addr.clone());
                log::warn!(region, addr, why, "no link to remote gateway; retrying");
            }
            sleep(DIAL_PAUSES[tries.min(DIAL_PAUSES.len() - 1)]).await;
            tries += 1;
        }
    }

    async fn dial(&self, region: &str, addr: &str) -> io::Result<(Sender, Receiver)> {
        let key = self.keys.get(region).ok_or(io::ErrorKind::NotFound)?;
        let names = (self.region.as_str(), region);
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for addr in lookup_host(addr).await? {
            match timeout(ANSWERS, TcpStream::connect(addr)).await.map_err(io::Error::from) {
                Ok(Ok(stream)) => {
                    let dialled = dial(stream, self.mesh.common_name(), names, key);
                    return timeout(HANDSHAKE, dialled).await?;
                }
                Ok(Err(error)) | Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Runs a session with a remote gateway until either side disconnects.
    async fn serve(
        self: Arc<Self>,
        region: &str,
        sender: Sender,
        receiver: Receiver,
    ) -> io::Result<()> {
        let region = Label::new(region).map_err(io::Error::other)?;
        let with = |session: &&Session| session.region == region;
        if self.sessions().values().filter(with).count() >= SESSIONS_MAX {
            return Err(io::Error::other(format!(
                "too many connections to this region (limit {SESSIONS_MAX})"
            )));
        }
        let connection = Arc::new(Connection::new(sender));
        let (inner, of, own) = (Arc::clone(&self), region.clone(), Arc::clone(&connection));
        let talk = tokio::spawn(async move { inner.talk(&of, &own, receiver).await });
        let number = self.last_session.fetch_add(1, Relaxed);
        let session = Session { region, connection, imports: false, task: talk.abort_handle() };
        self.sessions().insert(number, session);
        self.changed.notify_one();
        // The guard also runs if this future is cancelled.
        let _ends = Ends { inner: &self, number };
        talk.await
            .map_err(|_| io::Error::other("this gateway reset the connection"))
            .and_then(identity)
    }

    /// Reads and dispatches the frames of one connection.
    async fn talk(
        self: Arc<Self>,
        region: &Label,
        connection: &Arc<Connection>,
        mut receiver: Receiver,
    ) -> io::Result<()> {
        let mut tasks = JoinSet::new();
        let later = (!self.source_lag.is_zero()).then(|| {
            let (later, due) = later(self.source_lag);
            tokio::spawn(Arc::clone(&self).take_later(Arc::clone(connection), due));
            later
        });
        tasks.spawn(Arc::clone(&self).see_to_values(Arc::clone(connection)));
        tasks.spawn(Arc::clone(&self).show_alive(region.clone(), Arc::clone(connection)));
        loop {
            let frame = tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => {
                    ended.map_err(io::Error::other).and_then(identity)?;
                    continue;
                }
                frame = receiver.next() => frame?,
            };
            let (inner, own) = (Arc::clone(&self), Arc::clone(connection));
            let has_room = tasks.len() < PROMISES_MAX;
            match postcard::from_bytes(&frame).map_err(io::Error::other)? {
                // The subscription was overtaken by its own cancellation.
                Frame::Want { .. } if connection.is_enough.load(Relaxed) => {}
                Frame::Want { after, others } => {
                    if connection.is_exporting.swap(true, Relaxed) {
                        return Err(io::Error::other(
                            "the remote gateway requested a second export",
                        ));
                    }
                    // A cursor that is malformed, or was saved for different namespaces, counts as
                    // none.
                    let after = after.and_then(|text| self.carried.read_mark(text));
                    let mut resumed = self.resumed.lock().unwrap_or_else(PoisonError::into_inner);
                    resumed.entry(region.clone()).or_insert_with(|| after.is_some());
                    let others = others.into_iter().take(PATHS_MAX).map(ToOwned::to_owned);
                    tasks.spawn(inner.export(region.clone(), others.collect(), after, own));
                }
                Frame::Enough => {
                    connection.is_enough.store(true, Relaxed);
                    connection.is_exporting.store(false, Relaxed);
                }
                Frame::Alive(said) => self.promise_freshness(connection, said).await?,
                Frame::Reach { number, token } if has_room => {
                    let Ok(token) = token.parse() else { continue };
                    tasks.spawn(async move { inner.promise_token(&own, (number, token)).await });
                }
                Frame::Tell { .. } | Frame::Told { .. } if frame.len() > INQUIRY_BYTES_MAX => {}
                Frame::Tell { number, carries, inquiry } if has_room => {
                    // The records may have been skipped if this gateway carries different
                    // namespaces or has stopped importing.
                    let imports = own.from.get().is_some() && !own.is_spent.load(Relaxed);
                    let inquiry = (imports && carries == self.carried.print()).then_some(inquiry);
                    // Respond in a separate task, so that reading continues while the link is
                    // congested.
                    tasks.spawn(inner.tell(own, number, inquiry));
                }
                Frame::Compare(question) if !connection.is_answering.swap(true, Relaxed) => {
                    tasks.spawn(inner.answer_comparison(own, question.to_vec()));
                }
                Frame::Reach { .. } | Frame::Tell { .. } | Frame::Compare(_) => {}
                Frame::Compared(says) => connection.compared(says).await,
                Frame::Told { number, progress } => connection.heard(number, progress),
                Frame::Reached { number, carries } if carries == self.carried.print() => {
                    connection.heard(number, None);
                }
                Frame::Reached { .. } => {}
                Frame::Paths(rows) => {
                    let rows = &rows[..rows.len().min(PATHS_MAX)];
                    self.importer.known.set_paths(region, rows).await;
                }
                _ if connection.is_spent.load(Relaxed) => {}
                said => self.take_in(connection, later.as_ref(), &frame, &said).await?,
            }
        }
    }

    /// Periodically sends a heartbeat and advertises this region's routes.
    async fn show_alive(
        self: Arc<Self>,
        region: Label,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let (mut alive, mut ways) = (interval(ALIVE_EVERY), Ways::to(region));
        loop {
            alive.tick().await;
            let mut frames = Frames::default();
            ways.tell(&self, &mut frames)?;
            frames.put(&Frame::Alive(self.importer.registry.time().now().as_nanos()))?;
            connection.send(&frames).await?;
        }
    }

    /// Imports a frame, and adds it to the delay queue if there is one.
    async fn take_in(
        &self,
        connection: &Connection,
        later: Option<&Later>,
        bytes: &[u8],
        frame: &Frame<'_>,
    ) -> io::Result<()> {
        let Some(from) = connection.from.get() else { return Ok(()) };
        if let Frame::Position(text) = frame
            && !self.carried.is_own(text)
            && !connection.carries_others.swap(true, Relaxed)
        {
            let region = from.region.clone();
            log::warn!(
                %region,
                "remote gateway carries different namespaces; only those that both gateways carry \
                 are forwarded"
            );
        }
        if let Some(later) = later {
            later.add(bytes).await;
            // Checkpoints and freshness reports only hold once the local databases have caught up.
            if !matches!(frame, Frame::Records(_) | Frame::Clear(_)) {
                self.importer.note_gaps(&connection.gaps, frame);
                return Ok(());
            }
        }
        let count =
            self.importer.take(from, &connection.gaps, frame).await.map_err(io::Error::other)?;
        self.hear(&from.region, frame);
        if let Frame::Clear(names) = frame {
            self.figures.cleared.fetch_add(1, Relaxed);
            let (region, names) = (from.region.clone(), names.join(" "));
            if connection.is_new.swap(false, Relaxed) {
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
            self.figures.imported.fetch_add(count as u64, Relaxed);
        }
        Ok(())
    }

    /// Reapplies frames once the local databases have caught up with them.
    async fn take_later(self: Arc<Self>, connection: Arc<Connection>, mut due: Due) {
        while let Some((frame, is_over)) = due.next().await {
            let (Ok(frame), Some(from)) = (postcard::from_bytes(&frame), connection.from.get())
            else {
                continue;
            };
            let is_over = is_over || connection.is_spent.load(Relaxed);
            // The next importer receives its own checkpoints and freshness reports.
            if is_over && !matches!(frame, Frame::Records(_) | Frame::Clear(_)) {
                continue;
            }
            if self.importer.take_again(from, &frame).await.is_err() {
                return;
            }
            self.hear(&from.region, &frame);
        }
    }

    /// Exports the records of this region and of the `relayed` regions from a cursor onwards, until
    /// the remote gateway unsubscribes or the link or mesh closes.
    async fn export(
        self: Arc<Self>,
        to: Label,
        others: BTreeSet<String>,
        after: Option<Cursor>,
        connection: Arc<Connection>,
    ) -> io::Result<()> {
        let regions = self.regions();
        let horizon = |other: &String| Some((other.clone(), regions.horizon([other]).ok()?));
        *connection.others.lock().unwrap_or_else(PoisonError::into_inner) =
            others.iter().filter_map(horizon).collect();
        let (began, spaces) = (Instant::now(), Arc::clone(&self.importer.spaces));
        let mut exporter = Exporter::new(spaces, to, others, after.is_none());
        let filter = after.into_iter().fold(WatchFilter::all(), WatchFilter::after);
        let mut watch = self.mesh.watch(filter).await;
        // Values may predate the cursor, and an importer without a replica cannot know of them.
        let replicated = self.carried.replicated(&self.importer.spaces);
        if !replicated.is_empty() {
            exporter.promise(&mut watch, Frames::one(&Frame::Lacks(replicated))?);
        }
        let mut newest = self.mesh.watch_batches();
        let mut portions = interval(PORTION_EVERY);
        portions.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !connection.is_enough.load(Relaxed) {
            for frames in connection.take_promises() {
                exporter.promise(&mut watch, frames);
            }
            let mut ahead = Frames::default();
            while let Some(batch) = newest.try_next() {
                if let WatchBatch::Applied(batch) = batch {
                    exporter.say_ahead(&self.carried, &batch, &mut ahead)?;
                }
            }
            let (mut frames, before) = (Frames::default(), exporter.records);
            let is_more = exporter.say(&self.carried, began.elapsed(), &mut watch, &mut frames)?;
            self.figures.exported.fetch_add(exporter.records - before, Relaxed);
            if !ahead.0.is_empty() && (is_more || watch.is_reading_on()) {
                connection.send(&ahead).await?;
            }
            if !frames.0.is_empty() {
                connection.send(&frames).await?;
            }
            if is_more {
                if watch.caught_up() == 0 {
                    portions.tick().await;
                }
                continue;
            }
            tokio::select! {
                biased;
                is_open = watch.changed() => if !is_open { return Ok(()) },
                () = connection.promised.notified() => {}
                () = sleep_until(began + exporter.deadline()) => {}
            }
        }
        Ok(())
    }
}

/// Removes a session and aborts its task when dropped.
struct Ends<'a> {
    inner: &'a Inner,
    number: u64,
}

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.inner.sessions().remove(&self.number) {
            session.task.abort();
            session.connection.end();
        }
        self.inner.changed.notify_one();
    }
}
