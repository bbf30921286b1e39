//! The socket between a lock holder and its supervisor, and the messages on it.
//!
//! The socket is the supervisor's stdin. The holder's own stdin, which the command inherits, is
//! passed over it.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown, SocketFlags, SocketType, recvmsg, sendmsg, shutdown,
    socketpair,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// The longest message. Only the text of an operating system error has a variable size.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A message to the supervisor. When the socket closes, the supervisor kills the command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Starts the command, unless the deadline has passed. The message carries the command's stdin.
    Start { token: u64, deadline: Duration },
    /// Moves the deadline, unless it has passed.
    Extend(Duration),
    /// Sends a signal to the command's process group.
    Signal(i32),
}

/// A message from the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The command runs in this process group.
    Started(i32),
    /// The command was stopped by this signal.
    Stopped(i32),
    /// The command could not be started.
    NotStarted { code: u8, reason: String },
    /// The command ended in time with this exit code, and its process group is gone.
    Exited(u8),
    /// The lock was lost, and the command's process group is gone or was never started.
    Killed,
}

/// One end of the socket. It preserves message boundaries, and tokio only reports its readiness.
pub(super) struct Control(UnixStream);

impl Control {
    /// Returns the holder's end and the supervisor's.
    pub(super) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self::new(ours)?, theirs))
    }

    pub(super) fn new(socket: OwnedFd) -> io::Result<Self> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        UnixStream::from_std(socket.into()).map(Self)
    }

    /// Sends a message, or drops it if the other process has ended or has stopped reading.
    ///
    /// Neither process may block on the other. A dropped order never extends the command's life,
    /// and [`receive`](Self::receive) reports the end of the other process.
    pub(super) fn send(&self, message: &impl Serialize, file: Option<BorrowedFd<'_>>) {
        let bytes = serde_json::to_vec(message).expect("invariant: messages serialise");
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            ancillary.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        _ = sendmsg(&self.0, &[IoSlice::new(&bytes)], &mut ancillary, flags);
    }

    /// Tells the other process that no more messages follow.
    pub(super) fn close(&self) {
        // This fails only if the other process has already ended.
        _ = shutdown(&self.0, Shutdown::Write);
    }

    /// Returns the next message and its file, or `None` once the socket is closed. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&self) -> Option<(T, Option<OwnedFd>)> {
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let read = self.0.async_io(Interest::READABLE, || read(&self.0, &mut bytes));
        let (len, file) = read.await.ok()?;
        Some((serde_json::from_slice(&bytes[..len]).ok()?, file))
    }
}

fn read(socket: &UnixStream, bytes: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let received = loop {
        match recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut ancillary, flags) {
            // If the other process ends with unread messages, this error precedes its last ones.
            Err(Errno::CONNRESET) => {}
            result => break result?,
        }
    };
    let file = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    Ok((received.bytes, file))
}
