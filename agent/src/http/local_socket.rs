//! The location of the Unix socket that accompanies an admin interface on loopback.
//!
//! Clients send keys and tokens over it, so another user must not be able to pose as the agent.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;
use tokio::net::UnixListener;

/// A Unix socket that is named after a TCP address.
#[derive(Debug)]
pub(crate) enum LocalSocket {
    /// A name in Linux's abstract namespace. It belongs to the same network namespace as the
    /// address, and disappears with the process. Any user can bind it.
    Abstract(String),
    /// A file in a directory that only this user can access.
    File { directory: PathBuf, name: String },
}

impl LocalSocket {
    /// Returns the socket of an interface at `addr`, if it has one.
    pub(crate) fn of(addr: SocketAddr) -> Option<Self> {
        addr.ip().is_loopback().then(|| {
            if cfg!(all(target_os = "linux", not(feature = "portable"))) {
                return Self::Abstract(format!("weft/{addr}"));
            }
            // Not `$TMPDIR`, which can differ between a service and a shell of the same user.
            let directory = format!("/tmp/weft-{}", geteuid().as_raw()).into();
            Self::File { directory, name: addr.to_string() }
        })
    }

    /// Returns the path to bind or connect to. Fails if another user could replace the file.
    pub(crate) fn path(&self) -> io::Result<PathBuf> {
        match self {
            Self::Abstract(name) => Ok(format!("\0{name}").into()),
            Self::File { directory, name } => {
                check_private(directory, geteuid().as_raw()).map(|()| directory.join(name))
            }
        }
    }

    /// Returns the option with which `curl` connects.
    pub(super) fn curl_option(&self) -> String {
        match self {
            Self::Abstract(name) => format!("--abstract-unix-socket {name}"),
            Self::File { directory, name } => {
                format!("--unix-socket {}/{name}", directory.display())
            }
        }
    }

    /// Listens on the socket. The caller must hold the TCP address for as long as the result lives,
    /// which proves that a file of this name belongs to no other running process.
    pub(super) fn bind(self) -> io::Result<LocalListener> {
        if let Self::File { directory, .. } = &self
            && let Err(error) = DirBuilder::new().mode(0o700).create(directory)
            && error.kind() != ErrorKind::AlreadyExists
        {
            let problem = format!("cannot create {}: {error}", directory.display());
            return Err(io::Error::new(error.kind(), problem));
        }
        self.remove_file();
        Ok(LocalListener { listener: UnixListener::bind(self.path()?)?, socket: self })
    }

    fn remove_file(&self) {
        if let Self::File { .. } = self {
            // If the file remains, the next attempt to bind it reports that.
            _ = self.path().and_then(fs::remove_file);
        }
    }
}

/// A bound [`LocalSocket`], which removes its file when dropped.
#[derive(Debug)]
pub(super) struct LocalListener {
    pub(super) listener: UnixListener,
    pub(super) socket: LocalSocket,
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        self.socket.remove_file();
    }
}

/// Fails unless `directory` is accessible to `uid` alone. The result stays true, because only the
/// owner can rename an entry of `/tmp`.
fn check_private(directory: &Path, uid: u32) -> io::Result<()> {
    let metadata = fs::symlink_metadata(directory)?;
    if metadata.is_dir() && metadata.uid() == uid && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    let problem = format!(
        "{} must be a directory of user {uid} with mode 700; remove it",
        directory.display()
    );
    Err(io::Error::new(ErrorKind::PermissionDenied, problem))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::os::unix::net;

    use super::*;

    fn file_in(directory: &Path) -> LocalSocket {
        LocalSocket::File { directory: directory.to_owned(), name: "socket".to_owned() }
    }

    #[test]
    fn socket_exists_only_for_loopback() {
        let exists = |addr: &str| LocalSocket::of(addr.parse().unwrap()).is_some();
        assert!(exists("127.0.0.1:7980") && exists("[::1]:7980"));
        assert!(!exists("10.0.0.5:7980") && !exists("0.0.0.0:7980"));
    }

    #[tokio::test]
    async fn file_is_removed_on_drop_and_replaced_after_a_crash() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("weft");
        let path = directory.join("socket");
        drop(file_in(&directory).bind().unwrap());
        assert!(!path.exists());

        drop(net::UnixListener::bind(&path).unwrap());
        let _listener = file_in(&directory).bind().unwrap();
        net::UnixStream::connect(&path).unwrap();
    }

    #[tokio::test]
    async fn directory_that_another_user_could_change_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let [directory, link] = ["weft", "link"].map(|name| parent.path().join(name));
        let _listener = file_in(&directory).bind().unwrap();
        let assert_refused = |path: &Path| {
            for error in [file_in(path).path().unwrap_err(), file_in(path).bind().unwrap_err()] {
                assert!(error.to_string().contains("with mode 700; remove it"), "{error}");
            }
            assert!(directory.join("socket").exists());
        };
        check_private(&directory, geteuid().as_raw() + 1).unwrap_err();
        symlink(&directory, &link).unwrap();
        assert_refused(&link);
        for mode in [0o770, 0o707] {
            fs::set_permissions(&directory, fs::Permissions::from_mode(mode)).unwrap();
            assert_refused(&directory);
        }
    }
}
