//! The simulator's access to connections and frames.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use snow::StatelessTransportState;
use tokio::io::DuplexStream;
use tokio_util::codec::Encoder as _;

use super::channel::{Receiver, Sender, builder, split};
use super::frame::{Frame, Frames, codec};
use crate::runtime::Runtime;
use crate::runtime::streams::Stream;

/// What the checkers need to know about a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Subscribe {
        has_cursor: bool,
    },
    /// A flush of the namespace in question.
    Flush,
    AntiEntropy,
    Other,
}

impl FrameKind {
    pub(crate) fn of(frame: &[u8], namespace: &str) -> Self {
        match postcard::from_bytes(frame).expect("invariant: a gateway sends valid frames") {
            Frame::Subscribe { after, .. } => Self::Subscribe { has_cursor: after.is_some() },
            Frame::Flush(names) if names.contains(&namespace) => Self::Flush,
            Frame::AntiEntropyResponse(_) => Self::AntiEntropy,
            _ => Self::Other,
        }
    }
}

/// The two ends of one handshake, which all simulated connections share because it is slow.
static NOISE: LazyLock<[Arc<StatelessTransportState>; 2]> = LazyLock::new(|| {
    let handshake = || {
        let builder = || builder(&[0; 32], b"").ok();
        let mut ends = [builder()?.build_initiator().ok()?, builder()?.build_responder().ok()?];
        let mut message = [0; 256];
        for side in 0..2 {
            let len = ends[side].write_message(&[], &mut message).ok()?;
            ends[1 - side].read_message(&message[..len], &mut []).ok()?;
        }
        let [one, other] = ends.map(|end| end.into_stateless_transport_mode().ok().map(Arc::new));
        Some([one?, other?])
    };
    handshake().expect("invariant: the keys are equal")
});

/// The end of a gateway's connection that the simulator holds.
pub(crate) struct RemoteEnd(Sender, Receiver);

impl RemoteEnd {
    /// Returns a connection that blocks the gateway once `buffer_bytes` are unread. It never blocks
    /// the simulator, and outlasts its stalls.
    pub(super) fn pair(
        gateway: &Runtime,
        still: &Runtime,
        buffer_bytes: usize,
    ) -> ((Sender, Receiver), Self) {
        let end = |runtime, reader: DuplexStream, writer: DuplexStream, noise: &Arc<_>| {
            let (reader, writer) = (Box::new(reader), Box::new(writer));
            let stream = Stream { reader, writer, idle_timeout: Duration::from_secs(10) };
            split(runtime, stream, Arc::clone(noise))
        };
        let [inbound, outbound] = [usize::MAX, buffer_bytes].map(tokio::io::duplex);
        let (sender, receiver) = end(still, outbound.0, inbound.0, &NOISE[1]);
        (end(gateway, inbound.1, outbound.1, &NOISE[0]), Self(sender, receiver))
    }

    /// Returns the gateway's next frame, if it has sent one. Fails once it has closed.
    pub(crate) fn receive(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.1.next().now_or_never().map(|frame| frame.map(Vec::from)).transpose()
    }

    pub(crate) fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        let mut frames = Frames::default();
        codec().encode(frame, &mut frames.0)?;
        self.0.send(&frames).now_or_never().expect("invariant: the buffer has no limit")
    }
}

#[cfg(test)]
impl super::import::Importer {
    /// Imports a report from `from` that its region was fresh at time zero.
    pub(crate) async fn import_freshness(&self, from: &super::Neighbour) {
        let fingerprint = self.carried.fingerprint();
        let frame = Frame::Freshness { echo_ns: 0, age_ns: 0, region: None, fingerprint };
        assert_eq!(self.import(from, &super::gaps::Gaps::default(), &frame, &[]).await.unwrap(), 0);
    }
}
