//! Minimal NATS core client: CONNECT, PUB, SUB, PING and PONG.

use std::io::Write;

use super::tcp::{self, Frame, Protocol, TcpPublisher, TcpSubscriber};
use crate::keys::{Key, NAMESPACE};
use crate::task::Task;

/// The NATS client protocol.
pub(super) struct Nats;

const CONNECT: &str = r#"CONNECT {"verbose":false,"pedantic":false,"lang":"weft-bench"}"#;

/// Connects a publisher.
pub(super) fn publisher(task: &Task, keys: &[Key]) -> anyhow::Result<TcpPublisher<Nats>> {
    let mut stream = tcp::connect(task)?;
    tcp::handshake(&mut stream, format!("{CONNECT}\r\nPING\r\n").as_bytes(), b"PONG\r\n")?;
    TcpPublisher::new(task, keys, stream)
}

/// Connects a subscriber and waits until the server has registered its subscription.
pub(super) fn subscriber(task: &Task, keys: &[Key]) -> anyhow::Result<TcpSubscriber<Nats>> {
    let mut stream = tcp::connect(task)?;
    let request = format!("{CONNECT}\r\nSUB {NAMESPACE} 1\r\nPING\r\n");
    tcp::handshake(&mut stream, request.as_bytes(), b"PONG\r\n")?;
    TcpSubscriber::new(task, keys, stream)
}

impl Protocol for Nats {
    fn decode(bytes: &[u8]) -> anyhow::Result<Option<(usize, Frame<'_>)>> {
        let Some((line, header_len)) = tcp::line(bytes) else { return Ok(None) };
        if line.starts_with(b"MSG ") {
            let digits = line.iter().rposition(|&byte| byte == b' ').map_or(0, |at| at + 1);
            let end = header_len + tcp::number(&line[digits..])?;
            let frame_len = end + b"\r\n".len();
            return Ok((bytes.len() >= frame_len)
                .then(|| (frame_len, Frame::Message(&bytes[header_len..end]))));
        }
        if line.starts_with(b"-ERR") {
            anyhow::bail!("NATS returned an error: {}", String::from_utf8_lossy(line));
        }
        Ok(Some((header_len, if line == b"PING" { Frame::Ping } else { Frame::Other })))
    }

    fn encode(payload: &[u8], out: &mut Vec<u8>) {
        write!(out, "PUB {NAMESPACE} {}\r\n", payload.len())
            .expect("invariant: writing to a Vec cannot fail");
        out.extend_from_slice(payload);
        out.extend_from_slice(b"\r\n");
    }

    const PONG: &'static [u8] = b"PONG\r\n";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_writes_one_pub_frame() {
        let mut out = Vec::new();
        Nats::encode(b"abcdefghijklmno", &mut out);
        assert_eq!(out, b"PUB bench 15\r\nabcdefghijklmno\r\n");
    }

    #[test]
    fn decode_rejects_errors_and_invalid_lengths() {
        assert!(Nats::decode(b"-ERR 'Slow Consumer'\r\n").is_err());
        assert!(Nats::decode(b"MSG bench 1 x\r\n").is_err());
        let info = Nats::decode(b"INFO {}\r\n+OK\r\n").expect("frame should decode");
        assert_eq!(info, Some((9, Frame::Other)));
    }
}
