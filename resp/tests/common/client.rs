//! A blocking client that shows replies as they are on the wire.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use socket2::Socket;
use weft_resp::Listen;

/// A connection over TCP or a Unix socket.
pub struct Client(BufReader<Socket>);

impl Client {
    /// Connects. A read or write that takes longer than `timeout` fails.
    pub fn connect(addr: &Listen, timeout: Duration) -> Self {
        let socket: Socket = match addr {
            Listen::Tcp(addr) => TcpStream::connect(addr).expect("connect").into(),
            Listen::Unix(path) => UnixStream::connect(path).expect("connect").into(),
            other => panic!("unknown kind of address: {other}"),
        };
        socket.set_read_timeout(Some(timeout)).expect("set the timeout");
        socket.set_write_timeout(Some(timeout)).expect("set the timeout");
        Self(BufReader::new(socket))
    }

    /// Runs an inline command and returns its [reply](Self::reply).
    pub fn run(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n").as_bytes()).expect("send the command");
        self.reply()
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Closes the sending side of the connection.
    pub fn finish(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).expect("shut down");
    }

    /// Reads one reply, with a space for each line break: `+OK`, `$1 a` or `*2 :1 :2`.
    pub fn reply(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).expect("read"), 0, "the connection is closed");
        let mut reply = line.trim_end().to_owned();
        match (reply.as_bytes()[0], reply[1..].parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes).expect("read a bulk string");
                reply = format!("{reply} {}", String::from_utf8_lossy(&bytes[..len]));
            }
            (kind @ (b'*' | b'~' | b'>' | b'%'), Ok(len)) => {
                for _ in 0..if kind == b'%' { 2 * len } else { len } {
                    reply = format!("{reply} {}", self.reply());
                }
            }
            _ => {}
        }
        reply
    }

    /// Reads until the server closes or resets the connection.
    pub fn read_to_end(&mut self) -> String {
        let mut bytes = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut bytes) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}
