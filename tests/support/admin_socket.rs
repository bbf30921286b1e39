//! Connects to the Unix socket of an admin interface, at its documented locations.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;

/// Connects to the interface at `addr`. On Linux, an agent with the `portable` feature uses a file.
pub fn connect(addr: SocketAddr) -> io::Result<UnixStream> {
    #[cfg(target_os = "linux")]
    {
        use std::os::linux::net::SocketAddrExt as _;
        let name = std::os::unix::net::SocketAddr::from_abstract_name(format!("weft/{addr}"))?;
        match UnixStream::connect_addr(&name) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            result => return result,
        }
    }
    UnixStream::connect(format!("/tmp/weft-{}/{addr}", rustix::process::geteuid().as_raw()))
}
