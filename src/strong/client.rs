//! The untyped handle to the group, and the futures of its calls.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use weft_strong::{BackupFile, CallId, Error, Outage, Reply, Request, Status};

use super::inbox::{Inbox, Input};
use super::slot::{Sender, Slot};
use crate::publish::Membership;

/// This peer's connection to the group, returned by
/// [`Mesh::strong_client`](crate::Mesh::strong_client).
///
/// Cloning is cheap. The client and everything created from it keep the peer in the mesh. After
/// the peer has left, and in a forked child, calls fail with [`Error::Stopped`].
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let client = weft::Mesh::standalone("shop").start().await?.strong_client();
/// client.strong::<u64>("stock", weft::Raw).build()?.put("apples", &3).await?;
/// assert_eq!(client.status().await?.usage.keys, 1);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(super) inbox: Arc<Inbox>,
    pub(super) membership: Option<Membership>,
}

/// A request in progress, returned by [`Client::call`].
///
/// Dropping it stops the retries, but a command that was already sent may still be executed.
#[must_use = "dropping a call cancels it"]
pub struct Call(Pending<Reply>);

/// The future of any submitted input that has one result.
struct Pending<T> {
    client: Client,
    /// `None` once there is nothing to cancel.
    id: Option<CallId>,
    slot: Arc<Slot<T>>,
}

impl Client {
    /// Submits a request at once. The call ends after at most `timeout`.
    ///
    /// It fails with [`Error::Full`] if this process has
    /// [`CALLS_MAX`](super::limits::CALLS_MAX) unfinished calls.
    pub fn call(&self, request: Request, timeout: Duration) -> Call {
        Call(self.submit(|sender| Input::Call(request, timeout, sender)))
    }

    /// Asks all voters for their state, and waits at most a second for their answers.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Stopped`] if the peer has left. Faults of the group are not errors, and are
    /// listed in [`Status::problems`].
    pub fn status(&self) -> impl Future<Output = Result<Status, Error>> + Send + use<> {
        self.submit(Input::Status)
    }

    /// Returns a consistent copy of the group's state, as the content of a file for
    /// [`recover`](super::recover).
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if the copy is not complete within `timeout`.
    pub fn backup(
        &self,
        timeout: Duration,
    ) -> impl Future<Output = Result<Vec<u8>, Error>> + Send + use<> {
        let file = self.backup_in_parts(timeout);
        async move { Ok(file.await?.into_bytes()) }
    }

    /// Like [`backup`](Self::backup), but encodes the file as it is read, which halves the memory.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if the copy is not complete within `timeout`.
    pub fn backup_in_parts(
        &self,
        timeout: Duration,
    ) -> impl Future<Output = Result<BackupFile, Error>> + Send + use<> {
        let backup = self.submit(|sender| Input::Backup(timeout, sender));
        async move { Ok(backup.await?.into()) }
    }

    fn submit<T>(&self, input: impl FnOnce(Sender<T>) -> Input) -> Pending<T> {
        let (sender, slot) = Slot::new();
        let id = self.inbox.start(input(sender)).map_err(|error| slot.set(Err(error))).ok();
        Pending { client: self.clone(), id, slot }
    }
}

/// Returns the error for a reply that does not match its request.
pub(super) fn unexpected_reply() -> Error {
    Error::Indeterminate(Outage::new(
        "the leader's reply does not match the request; run the same release on all peers",
    ))
}

impl Future for Call {
    type Output = Result<Reply, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.slot.poll(context));
        self.id = None;
        Poll::Ready(result)
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.slot.abandon();
            // A stopped service has already ended the call.
            let _ = self.client.inbox.end(id, Input::Cancel);
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("id", &self.0.id).finish_non_exhaustive()
    }
}
