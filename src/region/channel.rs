//! An encrypted, framed connection between two gateways, over TCP or a broker.
//!
//! The dialling side sends both region names in plaintext, so that the listening side can select
//! the link key. A Noise `NNpsk0` handshake then proves that both sides have the key, and
//! authenticates the names. The handshake gives forward secrecy: recorded traffic cannot be
//! decrypted later with the link key.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snow::{Builder, HandshakeState, StatelessTransportState};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_util::bytes::BytesMut;
use tokio_util::codec::{Decoder as _, LengthDelimitedCodec};

use super::frame::{Frames, codec};
use crate::mesh::Key;
use crate::runtime::Runtime;
use crate::runtime::streams::Stream;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
const MAGIC: &[u8] = b"weft link 2\n";
/// The maximum plaintext size of a Noise message.
const MESSAGE_BYTES: usize = 32 * 1024;
/// The size of the authentication tag that encryption adds to each message.
const TAG_BYTES: usize = 16;

fn invalid_data(reason: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

/// The write half of a connection.
pub(super) struct Sender {
    noise: Arc<StatelessTransportState>,
    nonce: u64,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
}

/// The read half of a connection.
pub(super) struct Receiver {
    noise: Arc<StatelessTransportState>,
    nonce: u64,
    reader: Box<dyn AsyncRead + Send + Unpin>,
    idle_timeout: Duration,
    runtime: Runtime,
    last_read_at: Instant,
    /// Decoder and buffer for Noise messages, each with a two-byte length prefix.
    ciphertext: (LengthDelimitedCodec, BytesMut),
    /// Decoder and buffer for the frames in the decrypted stream.
    plaintext: (LengthDelimitedCodec, BytesMut),
}

/// Performs the handshake as the initiator, from region `local` to region `remote`.
pub(super) async fn dial(
    runtime: &Runtime,
    mut stream: Stream,
    cluster: &str,
    (local, remote): (&str, &str),
    key: &Key,
) -> io::Result<(Sender, Receiver)> {
    let names = format!("{local} {remote}");
    let mut hello = MAGIC.to_vec();
    hello.push(u8::try_from(names.len()).map_err(invalid_data)?);
    hello.extend_from_slice(names.as_bytes());
    stream.writer.write_all(&hello).await?;
    let prologue = prologue(cluster, &names);
    let mut noise = builder(&key.of_link(), &prologue)?.build_initiator().map_err(invalid_data)?;
    write_handshake(&mut stream, &mut noise).await?;
    read_handshake(&mut stream, &mut noise).await?;
    into_split(runtime, stream, noise)
}

/// Performs the handshake as the responder, and returns the remote region's name with the
/// connection. Fails if `key_of` has no key for that region.
pub(super) async fn accept(
    runtime: &Runtime,
    mut stream: Stream,
    cluster: &str,
    local: &str,
    key_of: impl FnOnce(&str) -> Option<Key>,
) -> io::Result<(String, Sender, Receiver)> {
    let mut head = [0; MAGIC.len() + 1];
    stream.reader.read_exact(&mut head).await?;
    let (magic, len) = (&head[..MAGIC.len()], head[MAGIC.len()]);
    if magic != MAGIC {
        return Err(invalid_data(
            "the remote side does not speak this version of the gateway protocol",
        ));
    }
    let mut names = vec![0; len.into()];
    stream.reader.read_exact(&mut names).await?;
    let names = String::from_utf8(names).map_err(invalid_data)?;
    let (remote, target) = names
        .split_once(' ')
        .ok_or_else(|| invalid_data("the handshake does not name two regions"))?;
    if target != local || remote == local {
        return Err(invalid_data(format!(
            "region {remote:?} dialled region {target:?}, but reached a gateway of {local:?}"
        )));
    }
    let key = key_of(remote)
        .ok_or_else(|| invalid_data(format!("no link to region {remote:?} is configured")))?;
    let prologue = prologue(cluster, &names);
    let mut noise = builder(&key.of_link(), &prologue)?.build_responder().map_err(invalid_data)?;
    read_handshake(&mut stream, &mut noise).await?;
    write_handshake(&mut stream, &mut noise).await?;
    let (sender, receiver) = into_split(runtime, stream, noise)?;
    Ok((remote.to_owned(), sender, receiver))
}

/// Returns the bytes of TCP payload that a frame takes if it is sent alone.
#[cfg(all(test, feature = "planted"))]
pub(crate) const fn wire_bytes(frame: &[u8]) -> usize {
    let plaintext = size_of::<u32>() + frame.len();
    plaintext + plaintext.div_ceil(MESSAGE_BYTES) * (size_of::<u16>() + TAG_BYTES)
}

fn prologue(cluster: &str, names: &str) -> Vec<u8> {
    [MAGIC, cluster.as_bytes(), b"\n", names.as_bytes()].concat()
}

pub(super) fn builder<'a>(secret: &'a [u8; 32], prologue: &'a [u8]) -> io::Result<Builder<'a>> {
    let pattern = PATTERN.parse().expect("invariant: Noise pattern is valid");
    Builder::new(pattern)
        .psk(0, secret)
        .and_then(|builder| builder.prologue(prologue))
        .map_err(invalid_data)
}

async fn write_handshake(stream: &mut Stream, noise: &mut HandshakeState) -> io::Result<()> {
    let mut message = [0; 256];
    let len = noise.write_message(&[], &mut message[2..]).map_err(invalid_data)?;
    message[..2].copy_from_slice(&u16::try_from(len).map_err(invalid_data)?.to_be_bytes());
    stream.writer.write_all(&message[..len + 2]).await
}

async fn read_handshake(stream: &mut Stream, noise: &mut HandshakeState) -> io::Result<()> {
    let mut message = [0; 256];
    let len = usize::from(stream.reader.read_u16().await?);
    let message =
        message.get_mut(..len).ok_or_else(|| invalid_data("the handshake message is too long"))?;
    stream.reader.read_exact(message).await?;
    noise
        .read_message(message, &mut [0; 256])
        .map(drop)
        .map_err(|_| invalid_data("handshake failed: the link key or cluster name differs"))
}

fn into_split(
    runtime: &Runtime,
    stream: Stream,
    noise: HandshakeState,
) -> io::Result<(Sender, Receiver)> {
    Ok(split(
        runtime,
        stream,
        Arc::new(noise.into_stateless_transport_mode().map_err(invalid_data)?),
    ))
}

pub(super) fn split(
    runtime: &Runtime,
    stream: Stream,
    noise: Arc<StatelessTransportState>,
) -> (Sender, Receiver) {
    let Stream { reader, writer, idle_timeout } = stream;
    let message_codec = LengthDelimitedCodec::builder().length_field_type::<u16>().new_codec();
    let ciphertext = (message_codec, BytesMut::new());
    let plaintext = (codec(), BytesMut::new());
    let receiver = Receiver {
        noise: Arc::clone(&noise),
        nonce: 0,
        reader,
        idle_timeout,
        runtime: runtime.clone(),
        last_read_at: runtime.now(),
        ciphertext,
        plaintext,
    };
    (Sender { noise, nonce: 0, writer }, receiver)
}

impl Sender {
    /// Encrypts and writes `frames`.
    pub(super) async fn send(&mut self, frames: &Frames) -> io::Result<()> {
        let mut ciphertext = vec![0; 2 + MESSAGE_BYTES + TAG_BYTES];
        for plaintext in frames.0.chunks(MESSAGE_BYTES) {
            let len = self.noise.write_message(self.nonce, plaintext, &mut ciphertext[2..]);
            let len = len.map_err(invalid_data)?;
            self.nonce += 1;
            ciphertext[..2]
                .copy_from_slice(&u16::try_from(len).map_err(invalid_data)?.to_be_bytes());
            self.writer.write_all(&ciphertext[..len + 2]).await?;
        }
        Ok(())
    }
}

impl Receiver {
    /// Receives the next encoded frame. This method is cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<BytesMut> {
        loop {
            let (frame_codec, plaintext) = &mut self.plaintext;
            if let Some(frame) = frame_codec.decode(plaintext)? {
                return Ok(frame);
            }
            self.decrypt_message().await?;
        }
    }

    /// Decrypts the next message, and keeps it for [`next`](Self::next). This method is cancel safe.
    ///
    /// The first message proves that the initiator has the key. Its handshake does not, because that
    /// may be a replay.
    pub(super) async fn decrypt_message(&mut self) -> io::Result<()> {
        loop {
            let plaintext = &mut self.plaintext.1;
            let (message_codec, ciphertext) = &mut self.ciphertext;
            if let Some(message) = message_codec.decode(ciphertext)? {
                let start = plaintext.len();
                plaintext.resize(start + message.len(), 0);
                let len = self.noise.read_message(self.nonce, &message, &mut plaintext[start..]);
                plaintext.truncate(
                    start + len.map_err(|_| invalid_data("a message failed authentication"))?,
                );
                self.nonce += 1;
                return Ok(());
            }
            // The read is polled before the deadline, so buffered data is returned even if the
            // caller was away for longer than the timeout.
            let read = self
                .runtime
                .timeout_at(self.last_read_at + self.idle_timeout, self.reader.read_buf(ciphertext))
                .await??;
            self.last_read_at = self.runtime.now();
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::super::frame::Frame;
    use super::*;

    async fn connect(
        names: (&str, &str),
        keys: [u8; 2],
    ) -> (io::Result<(Sender, Receiver)>, io::Result<(String, Sender, Receiver)>) {
        let runtime = &Runtime::tokio(None);
        let (mut listener, addr) =
            runtime.streams().listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let [dial_key, accept_key] = keys.map(|byte| Key::from_bytes([byte; 32]));
        let dialled = async {
            let stream = runtime.streams().connect(addr).await.unwrap();
            dial(runtime, stream, "shop", names, &dial_key).await
        };
        let accepted = async {
            let stream = listener.next().await.unwrap().unwrap().0;
            accept(runtime, stream, "shop", "us", |region| (region == "eu").then_some(accept_key))
                .await
        };
        tokio::join!(dialled, accepted)
    }

    #[tokio::test]
    async fn frames_of_any_length_round_trip() {
        let (dialled, accepted) = connect(("eu", "us"), [7, 7]).await;
        let ((mut writer, _), (region, _, mut reader)) = (dialled.unwrap(), accepted.unwrap());
        assert_eq!(region, "eu");
        let long = "x".repeat(200_000);
        let sends = async {
            for text in ["", "short", &long, "last"] {
                let mut frames = Frames::default();
                frames.push(&Frame::Checkpoint(text)).unwrap();
                writer.send(&frames).await.unwrap();
            }
        };
        let receives = async {
            for text in ["", "short", &long, "last"] {
                let frame = reader.next().await.unwrap();
                assert_eq!(postcard::from_bytes(&frame), Ok(Frame::Checkpoint(text)));
            }
        };
        tokio::join!(sends, receives);
    }

    #[tokio::test]
    async fn only_an_authentic_message_confirms_the_initiator() {
        for is_authentic in [true, false] {
            let (dialled, accepted) = connect(("eu", "us"), [7, 7]).await;
            let ((mut sender, _), (_, _, mut receiver)) = (dialled.unwrap(), accepted.unwrap());
            let mut frames = Frames::default();
            frames.push(&Frame::Checkpoint("first")).unwrap();
            sender.nonce += u64::from(!is_authentic);
            sender.send(&frames).await.unwrap();
            assert_eq!(receiver.decrypt_message().await.is_ok(), is_authentic);
            if is_authentic {
                let frame = receiver.next().await.unwrap();
                assert_eq!(postcard::from_bytes(&frame), Ok(Frame::Checkpoint("first")));
            }
        }
    }

    #[tokio::test]
    async fn handshake_fails_with_wrong_key_or_region() {
        for (names, keys) in
            [(("eu", "us"), [7, 8]), (("ap", "us"), [7, 7]), (("eu", "ap"), [7, 7])]
        {
            let (dialled, accepted) = connect(names, keys).await;
            assert!(dialled.is_err() && accepted.is_err(), "{names:?} {keys:?}");
        }
    }
}
