//! A blocking client that keeps every distinction of the wire format, such as the kinds of null.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::generate::Command;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value {
    /// A one-line reply, with its type byte.
    Line(String),
    Bulk(Vec<u8>),
    /// The type byte and the items of an array, set, map or push.
    Aggregate(char, Vec<Self>),
}

impl Value {
    pub(crate) fn is(&self, line: &str) -> bool {
        matches!(self, Self::Line(own) if own == line)
    }

    pub(crate) fn integer(&self) -> Option<i64> {
        let Self::Line(line) = self else { return None };
        line.strip_prefix(':')?.parse().ok()
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => other.to_string(),
        }
    }

    pub(crate) fn items(&self) -> &[Self] {
        if let Self::Aggregate(_, items) = self { items } else { &[] }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => f.write_str(line),
            Self::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::Aggregate(kind, items) => {
                let items: Vec<_> = items.iter().map(Self::to_string).collect();
                write!(f, "{kind}[{}]", items.join(", "))
            }
        }
    }
}

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn connect(addr: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub(crate) fn send(&mut self, commands: &[Command]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for Command(args) in commands {
            write!(bytes, "*{}\r\n", args.len())?;
            args.iter().try_for_each(|arg| write!(bytes, "${}\r\n{arg}\r\n", arg.len()))?;
        }
        self.0.get_mut().write_all(&bytes)
    }

    pub(crate) fn call(&mut self, args: &[&str]) -> io::Result<Value> {
        self.send(&[Command::new(args)])?;
        self.receive()
    }

    pub(crate) fn call_binary(&mut self, args: &[&[u8]]) -> io::Result<Value> {
        self.0.get_mut().write_all(&redis::Cmd::new().arg(args).get_packed_command())?;
        self.receive()
    }

    pub(crate) fn receive(&mut self) -> io::Result<Value> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let len = line.get(1..).and_then(|digits| digits.parse::<usize>().ok());
        match (line.chars().next(), len) {
            (Some('$' | '='), Some(len)) => {
                let mut bytes = vec![0; len + 2];
                self.0.read_exact(&mut bytes)?;
                assert_eq!(bytes.split_off(len), b"\r\n");
                Ok(Value::Bulk(bytes))
            }
            (Some(kind @ ('*' | '~' | '>' | '%')), Some(len)) => {
                let len = if kind == '%' { len * 2 } else { len };
                let items = (0..len).map(|_| self.receive()).collect::<io::Result<_>>()?;
                Ok(Value::Aggregate(kind, items))
            }
            _ => Ok(Value::Line(line.to_owned())),
        }
    }
}
