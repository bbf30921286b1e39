//! Minimal Redis Pub/Sub client: PUBLISH and SUBSCRIBE over RESP.

use std::io::Write;

use anyhow::bail;

use super::tcp::{self, Frame, Protocol, TcpPublisher, TcpSubscriber};
use crate::keys::{Key, NAMESPACE};
use crate::task::Task;

/// The Redis Pub/Sub protocol.
pub(super) struct Redis;

/// Connects a publisher.
pub(super) fn publisher(task: &Task, keys: &[Key]) -> anyhow::Result<TcpPublisher<Redis>> {
    let mut stream = tcp::connect(task)?;
    tcp::handshake(&mut stream, b"*1\r\n$4\r\nPING\r\n", b"+PONG\r\n")?;
    TcpPublisher::new(task, keys, stream)
}

/// Connects a subscriber and waits until the server has registered its subscription.
pub(super) fn subscriber(task: &Task, keys: &[Key]) -> anyhow::Result<TcpSubscriber<Redis>> {
    let mut stream = tcp::connect(task)?;
    let length = NAMESPACE.len();
    let request = format!("*2\r\n$9\r\nSUBSCRIBE\r\n${length}\r\n{NAMESPACE}\r\n");
    tcp::handshake(&mut stream, request.as_bytes(), b":1\r\n")?;
    TcpSubscriber::new(task, keys, stream)
}

/// Array elements that are parsed: the kind (`message`), the channel and the payload.
const PARTS_MAX: usize = 3;

impl Protocol for Redis {
    fn decode(bytes: &[u8]) -> anyhow::Result<Option<(usize, Frame<'_>)>> {
        let Some((header, mut offset)) = tcp::line(bytes) else { return Ok(None) };
        match header.split_first() {
            Some((b'*', count)) => {
                let mut parts: [&[u8]; PARTS_MAX] = [b""; PARTS_MAX];
                for part in parts.iter_mut().take(tcp::number(count)?) {
                    let Some((text, length)) = bulk(&bytes[offset..])? else { return Ok(None) };
                    *part = text;
                    offset += length;
                }
                let [kind, _, payload] = parts;
                let frame = if kind == b"message" { Frame::Message(payload) } else { Frame::Other };
                Ok(Some((offset, frame)))
            }
            Some((b':' | b'+', _)) => Ok(Some((offset, Frame::Other))),
            _ => bail!("unexpected Redis response: {}", String::from_utf8_lossy(header)),
        }
    }

    fn encode(payload: &[u8], out: &mut Vec<u8>) {
        let (length, bytes) = (NAMESPACE.len(), payload.len());
        write!(out, "*3\r\n$7\r\nPUBLISH\r\n${length}\r\n{NAMESPACE}\r\n${bytes}\r\n")
            .expect("invariant: writing to a Vec cannot fail");
        out.extend_from_slice(payload);
        out.extend_from_slice(b"\r\n");
    }

    const PONG: &'static [u8] = b"";
}

/// Parses a bulk string or an integer. Returns it with its encoded length, or `None` if it is
/// incomplete.
fn bulk(bytes: &[u8]) -> anyhow::Result<Option<(&[u8], usize)>> {
    let Some((header, start)) = tcp::line(bytes) else { return Ok(None) };
    match header.split_first() {
        Some((b'$', length)) => {
            let end = start + tcp::number(length)?;
            let frame_len = end + b"\r\n".len();
            Ok((bytes.len() >= frame_len).then(|| (&bytes[start..end], frame_len)))
        }
        Some((b':', digits)) => Ok(Some((digits, start))),
        _ => bail!("unexpected Redis response: {}", String::from_utf8_lossy(header)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_writes_one_publish_command() {
        let mut out = Vec::new();
        Redis::encode(b"abcdefghijklmno", &mut out);
        assert_eq!(
            out,
            b"*3\r\n$7\r\nPUBLISH\r\n$5\r\nbench\r\n$15\r\nabcdefghijklmno\r\n".as_slice()
        );
    }

    #[test]
    fn decode_distinguishes_messages_replies_and_partial_frames() {
        let message = b"*3\r\n$7\r\nmessage\r\n$5\r\nbench\r\n$3\r\na\nb\r\n:4\r\n";
        let frame_len = message.len() - 4;
        let decoded = Redis::decode(message).expect("message should decode");
        assert_eq!(decoded, Some((frame_len, Frame::Message(b"a\nb"))));
        for len in 0..frame_len {
            assert_eq!(
                Redis::decode(&message[..len]).expect("prefix should not be an error"),
                None,
                "truncated at {len}"
            );
        }
        assert_eq!(Redis::decode(b":4\r\n").expect("reply should decode"), Some((4, Frame::Other)));
        let subscribed = b"*3\r\n$9\r\nsubscribe\r\n$5\r\nbench\r\n:1\r\n";
        let length = subscribed.len();
        assert_eq!(
            Redis::decode(subscribed).expect("reply should decode"),
            Some((length, Frame::Other))
        );
        assert!(Redis::decode(b"-ERR no\r\n").is_err());
    }
}
