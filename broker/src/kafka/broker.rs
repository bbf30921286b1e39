//! [`KafkaBroker`]: carries a mesh over one partition of a Kafka topic.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use rskafka::chrono::DateTime;
use rskafka::client::Client;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use weft::broker::{Broker, BrokerError, Message, Session};

use super::errors::{code, explain, explain_creation};
use super::options::{check_url, client_builders, topic};
use crate::ServerUrl;
use crate::hosts::connect_to_any;

/// Every channel uses this partition. With channels hashed to partitions, peers would disagree
/// after partitions were added, and a probe would test the leader of the own mailbox but no other.
const PARTITION: i32 = 0;
/// Selects the server's `default.replication.factor`.
const DEFAULT_REPLICATION: i16 = -1;
const CREATE_TIMEOUT_MS: i32 = 3_000;
/// Maximum size of a fetch: a quarter of the session's queue.
const FETCH_BYTES_MAX: i32 = 1024 * 1024;
/// How long a fetch waits for records. Some servers wait this long even when a record arrives.
const FETCH_WAIT_MS: u16 = 10;
/// Minimum interval between produce requests. A request costs the server far more than a record.
const PRODUCE_INTERVAL: Duration = Duration::from_millis(10);

/// An adapter for Kafka and servers that speak its protocol.
///
/// ```text
/// kafka[+tls]://[USER:PASSWORD@]HOST[:PORT][,HOST...][/TOPIC][?sasl=MECHANISM]
/// ```
///
/// The default port is 9092 and the default topic is `weft`. The mechanism is `plain` (the
/// default), `scram-sha-256`, `scram-sha-512` or `oauthbearer`, which takes its token from the
/// password and has no user. [`ServerUrl`] lists the options for certificates and password files.
///
/// All messages go to partition 0, with the channel as the record's key. Each peer reads all of
/// them, from the end of the partition and without a consumer group, so give each mesh its own
/// topic.
///
/// A missing topic is created with the server's default retention. Weft never reads old records, so
/// lower the topic's `retention.ms` to save disk space.
///
/// # Examples
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// let broker = weft_broker::KafkaBroker::new("kafka://kafka-1,kafka-2/weft-shop".parse()?)?;
/// let mesh = weft::Mesh::builder("shop").broker(broker).key(key).start().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct KafkaBroker {
    url: ServerUrl,
}

impl KafkaBroker {
    /// Creates an adapter, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if `url` is not a Kafka URL, or a file that it names cannot be used.
    pub fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        check_url(&url)?;
        Ok(Self { url })
    }
}

impl Broker for KafkaBroker {
    fn address(&self) -> String {
        self.url.to_string()
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        let attempts = client_builders(&self.url)?
            .into_iter()
            .map(async |builder| builder.build().await.map_err(explain));
        let (client, topic) = (connect_to_any(attempts).await?, topic(&self.url));
        // A server handles one request of a connection at a time, so a waiting fetch would delay
        // the next produce request.
        let (reader, writer) = tokio::try_join!(open(&client, topic), open(&client, topic))?;
        let tail = reader.get_offset(OffsetAt::Latest).await.map_err(explain)?;
        let (position, progress) = watch::channel(tail);
        let ended = tokio::try_join!(
            receive(&reader, position, session),
            publish(&writer, progress, session)
        );
        ended.map(drop).map_err(explain)
    }
}

/// Opens a connection to the partition's leader, after creating the topic if it is missing.
async fn open(client: &Client, topic: &str) -> Result<PartitionClient, BrokerError> {
    let connect = || client.partition_client(topic, PARTITION, UnknownTopicHandling::Error);
    match connect().await {
        Err(error) if code(&error) == Some(ProtocolError::UnknownTopicOrPartition) => {}
        result => return result.map_err(explain),
    }
    let controller = client.controller_client().map_err(explain)?;
    match controller.create_topic(topic, 1, DEFAULT_REPLICATION, CREATE_TIMEOUT_MS).await {
        Err(error) if code(&error) != Some(ProtocolError::TopicAlreadyExists) => {
            Err(explain_creation(topic, &error))
        }
        // Until the new partition has a leader, this fails with a transient error.
        _ => connect().await.map_err(explain),
    }
}

/// Delivers the records from `position` on, and advances it. A reader that falls far behind misses
/// its probes, so the library reconnects it at the end of the partition, and peers repair the gap.
async fn receive(
    reader: &PartitionClient,
    position: watch::Sender<i64>,
    session: &Session,
) -> Result<(), Error> {
    let mut offset = *position.borrow();
    loop {
        let wait_ends_at = Instant::now() + Duration::from_millis(FETCH_WAIT_MS.into());
        let fetched = reader.fetch_records(offset, 1..FETCH_BYTES_MAX, FETCH_WAIT_MS.into()).await;
        let records = match fetched {
            Ok((records, _high_watermark)) => records,
            Err(error) if code(&error) == Some(ProtocolError::OffsetOutOfRange) => {
                offset = reader.get_offset(OffsetAt::Latest).await?;
                Vec::new()
            }
            Err(error) => return Err(error),
        };
        if records.is_empty() {
            // This prevents a busy loop if the server responds without waiting.
            sleep_until(wait_ends_at).await;
        }
        for fetched in records {
            offset = offset.max(fetched.offset.saturating_add(1));
            let Record { key, value, .. } = fetched.record;
            if let Some(Ok(channel)) = key.as_deref().map(str::from_utf8) {
                session.deliver(channel, &value.unwrap_or_default());
            }
        }
        position.send_replace(offset);
    }
}

/// Produces one batch at a time. The session's batches fit Kafka's default limit of 1 MB.
///
/// Kafka accepts records however far its readers lag. Each batch therefore waits until this peer
/// has read the previous one, so that a backlog stays in the session's queue, which limits its age.
async fn publish(
    writer: &PartitionClient,
    mut position: watch::Receiver<i64>,
    session: &Session,
) -> Result<(), Error> {
    loop {
        let messages = session.outgoing().await;
        let next_at = Instant::now() + PRODUCE_INTERVAL;
        // The server bases retention on this time.
        let timestamp = DateTime::UNIX_EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let record = |message: Message| Record {
            key: Some(message.channel.into_bytes()),
            value: Some(message.payload),
            headers: BTreeMap::new(),
            timestamp,
        };
        let records = messages.into_iter().map(record).collect();
        // Encrypted packets do not compress.
        let last = writer.produce(records, Compression::NoCompression).await?.pop();
        if position.wait_for(|&next| Some(next) > last).await.is_err() {
            return Ok(());
        }
        sleep_until(next_at).await;
    }
}
