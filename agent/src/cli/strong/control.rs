//! The socket between a lock holder and its supervisor, and the messages on it.
//!
//! The socket is the supervisor's stdin. The holder's own stdin, which the command inherits, is
//! passed over it. The supervisor starts its launcher over a second such socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown, recvmsg, sendmsg, shutdown,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// The longest message. Only an operating system error and a few process names vary in size. Linux
/// and macOS write this much completely or not at all.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A message to the supervisor. When the socket closes, the supervisor ends the command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Starts the command, unless the deadline has passed. The message carries the command's stdin.
    ///
    /// The command gets SIGTERM at the deadline, and SIGKILL `grace` later. The processes that it
    /// leaves behind may run for `linger`.
    Start { token: u64, deadline: Duration, grace: Duration, linger: Duration },
    /// Kills the command without a warning, because the lock may have passed on.
    Kill,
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
    /// The command has exited, and these processes that it left behind are being ended.
    Leftovers(String),
    /// The command could not be started.
    NotStarted { code: u8, reason: String },
    /// The command ended in time with this exit code, and all its processes are gone.
    Exited(u8),
    /// The lock was lost, and the command's processes are gone or were never started.
    Killed,
}

/// One end of the socket. Each message is a line of JSON, and only the first may carry a file.
pub(super) struct Control {
    socket: UnixStream,
    /// The bytes and the file that have been read but not yet returned.
    unread: Vec<u8>,
    file: Option<OwnedFd>,
}

impl Control {
    /// Returns the holder's end and the supervisor's.
    pub(super) fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = net::UnixStream::pair()?;
        Ok((Self::new(ours)?, theirs.into()))
    }

    pub(super) fn new(socket: net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self { socket: UnixStream::from_std(socket)?, unread: Vec::new(), file: None })
    }

    /// Sends a message, or drops it if the other process has ended or has stopped reading.
    ///
    /// Neither process may block on the other. A dropped order never extends the command's life,
    /// and [`receive`](Self::receive) reports the end of the other process.
    pub(super) fn send(&self, message: &impl Serialize, file: Option<BorrowedFd<'_>>) {
        let mut bytes = serde_json::to_vec(message).expect("invariant: messages serialise");
        bytes.push(b'\n');
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            ancillary.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        // Rust programs ignore SIGPIPE.
        _ = sendmsg(&self.socket, &[IoSlice::new(&bytes)], &mut ancillary, SendFlags::empty());
    }

    /// Tells the other process that no more messages follow.
    pub(super) fn close(&self) {
        // This fails only if the other process has already ended.
        _ = shutdown(&self.socket, Shutdown::Write);
    }

    /// Returns the next message and its file, or `None` once the socket is closed. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<(T, Option<OwnedFd>)> {
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                let message = serde_json::from_slice(self.unread.drain(..=end).as_slice()).ok()?;
                return Some((message, self.file.take()));
            }
            if self.unread.len() >= MESSAGE_BYTES_MAX {
                return None;
            }
            let mut bytes = [0; MESSAGE_BYTES_MAX];
            let read = self.socket.async_io(Interest::READABLE, || read(&self.socket, &mut bytes));
            let (len, file) = read.await.ok().filter(|&(len, _)| len > 0)?;
            self.unread.extend_from_slice(&bytes[..len]);
            self.file = self.file.take().or(file);
        }
    }
}

fn read(socket: &UnixStream, bytes: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received =
        recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut ancillary, RecvFlags::empty())?;
    let file = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    if let Some(file) = &file {
        // The supervisor has one thread, so it cannot have started a process in the meantime.
        fcntl_setfd(file, FdFlags::CLOEXEC)?;
    }
    Ok((received.bytes, file))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use super::*;

    fn pair() -> (Control, Control) {
        let (ours, theirs) = Control::pair().unwrap();
        (ours, Control::new(theirs.into()).unwrap())
    }

    #[tokio::test]
    async fn full_socket_drops_whole_messages() {
        const SENT: usize = 10_000;
        let (sender, mut receiver) = pair();
        let padding = "line\n".repeat(100);
        (0..SENT).for_each(|number| sender.send(&(number, &padding), None));
        sender.close();
        let mut count = 0;
        while let Some((message, _)) = receiver.receive::<(usize, String)>().await {
            assert_eq!(message, (count, padding.clone()));
            count += 1;
        }
        assert!((2..SENT).contains(&count) && receiver.unread.is_empty(), "{count}");
    }

    #[tokio::test]
    async fn file_and_last_message_outlive_a_sender_with_unread_input() {
        let (sender, mut receiver) = pair();
        receiver.send(&0, None);
        sender.send(&1, Some(tempfile::tempfile().unwrap().as_fd()));
        sender.send(&2, None);
        drop(sender);
        let Some((1, Some(file))) = receiver.receive::<u8>().await else { panic!("no file") };
        assert_eq!(rustix::io::fcntl_getfd(file), Ok(FdFlags::CLOEXEC));
        assert!(matches!(receiver.receive::<u8>().await, Some((2, None))));
        assert!(receiver.receive::<u8>().await.is_none());
    }
}
