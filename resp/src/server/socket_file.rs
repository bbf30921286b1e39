//! The file of a listening Unix socket: replaces a stale one, and removes its own when dropped.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

/// Owns the directory entry of a bound socket.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    /// Device and inode, so that a file that has replaced this one is not removed.
    identity: (u64, u64),
}

impl SocketFile {
    /// Binds `socket` to `path`, replacing the socket of a process that has exited.
    pub(super) fn bind(socket: &Socket, path: &Path) -> io::Result<Self> {
        let addr = SockAddr::unix(path)?;
        match socket.bind(&addr) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                check_stale(path, &addr)?;
                fs::remove_file(path)?;
                socket.bind(&addr)?;
            }
            result => result?,
        }
        Ok(Self { path: std::path::absolute(path)?, identity: identity(path)? })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|identity| identity == self.identity) {
            // If this fails, the next server replaces the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Fails unless `path` is a socket without a listener.
fn check_stale(path: &Path, addr: &SockAddr) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.file_type().is_socket() {
        let problem = "the path exists and is not a socket; remove it or choose another path";
        return Err(io::Error::new(ErrorKind::AlreadyExists, problem));
    }
    // A blocking connect would wait forever for a stopped process whose backlog is full.
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(addr) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => {
            let problem = "another process is listening there; stop it or choose another path";
            Err(io::Error::new(ErrorKind::AddrInUse, problem))
        }
    }
}
