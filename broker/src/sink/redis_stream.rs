//! [`RedisStreamSink`]: appends events to a Redis stream.

use std::fmt;

use super::stream_options::StreamOptions;
use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::redis::{Connection, Identifier, check_url, classify};
use crate::{BrokerError, ServerUrl};

/// A sink that appends each [`Event`](super::Event) to a Redis stream.
///
/// It takes the `redis+streams` URLs of a [`RedisBroker`](crate::RedisBroker), with these options:
///
/// | Option | Meaning |
/// | --- | --- |
/// | `stream` | The key of the stream. Required. |
/// | `maxlen` | The number of entries to keep. The oldest are removed. 100,000 by default. |
///
/// An entry has two fields: `id`, the event's [identifier](super::Event::id), and `event`, its
/// [JSON form](super::Event::json). A retry or a failover can append an event again, so consumers
/// deduplicate by `id`.
///
/// A change of primary is handled as for `RedisSink`.
///
/// # Examples
///
/// ```
/// use weft_broker::sink::RedisStreamSink;
///
/// let sink = RedisStreamSink::new("redis+streams://cache.internal?stream=changes".parse()?)?;
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
pub struct RedisStreamSink {
    url: ServerUrl,
    stream: StreamOptions,
    /// A connection, and the identity of its server.
    connection: Option<(Connection, String)>,
    identifier: Identifier,
}

impl RedisStreamSink {
    /// Creates a sink, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for Redis or names no stream, or if a file that it
    /// names cannot be used.
    pub fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        check_url(&url, &["maxlen", "stream"])?;
        Ok(Self {
            stream: StreamOptions::parse(&url)?,
            url,
            connection: None,
            identifier: Identifier::new(),
        })
    }
}

impl Sink for RedisStreamSink {
    fn info(&self) -> SinkInfo {
        SinkInfo::new(self.stream.address(&self.url), Accepts::Events)
    }

    fn duplicate(&self) -> Option<DynSink> {
        let (url, stream) = (self.url.clone(), self.stream.clone());
        Some(DynSink::new(Self {
            url,
            stream,
            connection: None,
            identifier: self.identifier.clone(),
        }))
    }

    async fn current_server(&mut self) -> Result<Option<String>, BrokerError> {
        self.identifier.identify(&self.url).await.map(Some)
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let Batch::Events(events) = batch else { return Err(batch.unsupported()) };
        // The connection is put back only after a success, so cancellation also drops it.
        let (mut connection, server) = match self.connection.take() {
            Some(connection) => connection,
            None => self.identifier.connect(&self.url).await?,
        };
        receipt.server(&server);
        // Not a transaction: the client's task panics if the server rejects `MULTI`.
        let mut pipeline = redis::pipe();
        for event in events {
            pipeline.cmd("XADD").arg(&self.stream.name).arg("MAXLEN").arg(self.stream.maxlen);
            pipeline.arg("*").arg("id").arg(event.id()).arg("event").arg(event.json());
        }
        pipeline.exec_async(&mut connection).await.map_err(classify)?;
        self.connection = Some((connection, server));
        Ok(())
    }
}

impl fmt::Debug for RedisStreamSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RedisStreamSink").field(&self.url).field(&self.stream).finish()
    }
}
