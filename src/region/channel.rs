//! An encrypted, framed TCP connection between two gateways.
//!
//! The dialling side sends both region names in plaintext, so that the listening side can select
//! the link key. A Noise `NNpsk0` handshake then proves that both sides have the key, and
//! authenticates the names. The handshake gives forward secrecy: recorded traffic cannot be
//! decrypted later with the link key.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snow::{Builder, HandshakeState, StatelessTransportState};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, timeout_at};
use tokio_util::bytes::BytesMut;
use tokio_util::codec::{Decoder as _, LengthDelimitedCodec};

use super::frame::{Frames, codec};
use crate::mesh::Key;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
const MAGIC: &[u8] = b"weft link 2\n";
/// The maximum plaintext size of a Noise message.
const MESSAGE_BYTES: usize = 32 * 1024;
/// The size of the authentication tag that encryption adds to each message.
const SEAL_BYTES: usize = 16;
/// The limit on unsent data in the kernel, which high-priority frames cannot overtake.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
/// The connection is considered dead after this long without incoming data.
const SILENCE: Duration = Duration::from_secs(2);

fn bad(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// The write half of a connection.
pub(super) struct Sender {
    noise: Arc<StatelessTransportState>,
    messages: u64,
    to: OwnedWriteHalf,
}

/// The read half of a connection.
pub(super) struct Receiver {
    noise: Arc<StatelessTransportState>,
    messages: u64,
    from: OwnedReadHalf,
    heard: Instant,
    /// Decoder and buffer for Noise messages, each with a two-byte length prefix.
    sealed: (LengthDelimitedCodec, BytesMut),
    /// Decoder and buffer for the frames in the decrypted stream.
    plain: (LengthDelimitedCodec, BytesMut),
}

/// Tunes the socket for a long-distance link, keeping the host's defaults for options that it
/// refuses.
///
/// BBR paces by delivery rate, so packet loss does not slow the link down.
fn set_up(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_congestion(b"bbr");
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    stream.set_nodelay(true)
}

/// Performs the handshake as the initiator, from region `local` to region `remote`.
pub(super) async fn dial(
    mut stream: TcpStream,
    cluster: &str,
    (own, other): (&str, &str),
    key: &Key,
) -> io::Result<(Sender, Receiver)> {
    set_up(&stream)?;
    let names = format!("{own} {other}");
    let mut hello = MAGIC.to_vec();
    hello.push(u8::try_from(names.len()).map_err(bad)?);
    hello.extend_from_slice(names.as_bytes());
    stream.write_all(&hello).await?;
    let prologue = prologue(cluster, &names);
    let mut noise = builder(&key.of_link(), &prologue)?.build_initiator().map_err(bad)?;
    write_handshake(&mut stream, &mut noise).await?;
    read_handshake(&mut stream, &mut noise).await?;
    halves(stream, noise)
}

/// Performs the handshake as the responder, and returns the remote region's name with the
/// connection. Fails if `key_of` has no key for that region.
pub(super) async fn accept(
    mut stream: TcpStream,
    cluster: &str,
    own: &str,
    key_of: impl FnOnce(&str) -> Option<Key>,
) -> io::Result<(String, Sender, Receiver)> {
    set_up(&stream)?;
    let mut head = [0; MAGIC.len() + 1];
    stream.read_exact(&mut head).await?;
    let (magic, len) = (&head[..MAGIC.len()], head[MAGIC.len()]);
    if magic != MAGIC {
        return Err(bad("the remote side does not speak this version of the gateway protocol"));
    }
    let mut names = vec![0; len.into()];
    stream.read_exact(&mut names).await?;
    let names = String::from_utf8(names).map_err(bad)?;
    let (other, meant) =
        names.split_once(' ').ok_or_else(|| bad("the handshake does not name two regions"))?;
    if meant != own || other == own {
        return Err(bad(format!(
            "region {other:?} dialled region {meant:?}, but reached a gateway of {own:?}"
        )));
    }
    let key =
        key_of(other).ok_or_else(|| bad(format!("no link to region {other:?} is configured")))?;
    let prologue = prologue(cluster, &names);
    let mut noise = builder(&key.of_link(), &prologue)?.build_responder().map_err(bad)?;
    read_handshake(&mut stream, &mut noise).await?;
    write_handshake(&mut stream, &mut noise).await?;
    let (sender, receiver) = halves(stream, noise)?;
    Ok((other.to_owned(), sender, receiver))
}

fn prologue(cluster: &str, names: &str) -> Vec<u8> {
    [MAGIC, cluster.as_bytes(), b"\n", names.as_bytes()].concat()
}

fn builder<'a>(secret: &'a [u8; 32], prologue: &'a [u8]) -> io::Result<Builder<'a>> {
    let pattern = PATTERN.parse().expect("invariant: Noise pattern is valid");
    Builder::new(pattern).psk(0, secret).and_then(|builder| builder.prologue(prologue)).map_err(bad)
}

async fn write_handshake(stream: &mut TcpStream, noise: &mut HandshakeState) -> io::Result<()> {
    let mut message = [0; 256];
    let len = noise.write_message(&[], &mut message[2..]).map_err(bad)?;
    message[..2].copy_from_slice(&u16::try_from(len).map_err(bad)?.to_be_bytes());
    stream.write_all(&message[..len + 2]).await
}

async fn read_handshake(stream: &mut TcpStream, noise: &mut HandshakeState) -> io::Result<()> {
    let mut message = [0; 256];
    let len = usize::from(stream.read_u16().await?);
    let message = message.get_mut(..len).ok_or_else(|| bad("the handshake message is too long"))?;
    stream.read_exact(message).await?;
    noise
        .read_message(message, &mut [0; 256])
        .map(drop)
        .map_err(|_| bad("handshake failed: the link key or cluster name differs"))
}

fn halves(stream: TcpStream, noise: HandshakeState) -> io::Result<(Sender, Receiver)> {
    let noise = Arc::new(noise.into_stateless_transport_mode().map_err(bad)?);
    let ((from, to), heard) = (stream.into_split(), Instant::now());
    let messages = LengthDelimitedCodec::builder().length_field_type::<u16>().new_codec();
    let sealed = (messages, BytesMut::new());
    let plain = (codec(), BytesMut::new());
    let receiver = Receiver { noise: Arc::clone(&noise), messages: 0, from, heard, sealed, plain };
    Ok((Sender { noise, messages: 0, to }, receiver))
}

impl Sender {
    /// Encrypts and writes `frames`.
    pub(super) async fn send(&mut self, frames: &Frames) -> io::Result<()> {
        let mut sealed = vec![0; 2 + MESSAGE_BYTES + SEAL_BYTES];
        for plain in frames.0.chunks(MESSAGE_BYTES) {
            let len = self.noise.write_message(self.messages, plain, &mut sealed[2..]);
            let len = len.map_err(bad)?;
            self.messages += 1;
            sealed[..2].copy_from_slice(&u16::try_from(len).map_err(bad)?.to_be_bytes());
            self.to.write_all(&sealed[..len + 2]).await?;
        }
        Ok(())
    }
}

impl Receiver {
    /// Receives the next encoded frame. This method is cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<BytesMut> {
        loop {
            let (frames, plain) = &mut self.plain;
            if let Some(frame) = frames.decode(plain)? {
                return Ok(frame);
            }
            let (messages, sealed) = &mut self.sealed;
            if let Some(message) = messages.decode(sealed)? {
                let begin = plain.len();
                plain.resize(begin + message.len(), 0);
                let len = self.noise.read_message(self.messages, &message, &mut plain[begin..]);
                plain.truncate(begin + len.map_err(|_| bad("a message failed authentication"))?);
                self.messages += 1;
                continue;
            }
            // The read is polled before the deadline, so buffered data is returned even if the
            // caller was away for longer than the timeout.
            let read = timeout_at(self.heard + SILENCE, self.from.read_buf(sealed)).await??;
            self.heard = Instant::now();
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::super::frame::Frame;
    use super::*;

    async fn connect(
        names: (&str, &str),
        keys: [u8; 2],
    ) -> (io::Result<(Sender, Receiver)>, io::Result<(String, Sender, Receiver)>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let [ours, theirs] = keys.map(|byte| Key::from_bytes([byte; 32]));
        let dialled = async {
            let stream = TcpStream::connect(addr).await.unwrap();
            dial(stream, "shop", names, &ours).await
        };
        let accepted = async {
            let stream = listener.accept().await.unwrap().0;
            accept(stream, "shop", "us", |region| (region == "eu").then_some(theirs)).await
        };
        tokio::join!(dialled, accepted)
    }

    #[tokio::test]
    async fn frames_of_any_length_arrive_as_they_were_sent() {
        let (dialled, accepted) = connect(("eu", "us"), [7, 7]).await;
        let ((mut to, _), (region, _, mut from)) = (dialled.unwrap(), accepted.unwrap());
        assert_eq!(region, "eu");
        let long = "x".repeat(200_000);
        let sends = async {
            for text in ["", "short", &long, "last"] {
                let mut frames = Frames::default();
                frames.put(&Frame::Position(text)).unwrap();
                to.send(&frames).await.unwrap();
            }
        };
        let receives = async {
            for text in ["", "short", &long, "last"] {
                let frame = from.next().await.unwrap();
                assert_eq!(postcard::from_bytes(&frame), Ok(Frame::Position(text)));
            }
        };
        tokio::join!(sends, receives);
    }

    #[tokio::test]
    async fn who_has_another_key_or_name_is_refused() {
        for (names, keys) in
            [(("eu", "us"), [7, 8]), (("ap", "us"), [7, 7]), (("eu", "ap"), [7, 7])]
        {
            let (dialled, accepted) = connect(names, keys).await;
            assert!(dialled.is_err() && accepted.is_err(), "{names:?} {keys:?}");
        }
    }
}
