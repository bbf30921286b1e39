//! [`JetStreamSink`]: appends events to a NATS JetStream stream.

use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use async_nats::jetstream::context::{
    ContextBuilder, CreateStreamError, CreateStreamErrorKind, PublishError, PublishErrorKind,
};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{Config, DiscardPolicy};
use async_nats::jetstream::{self, Context, ErrorCode};

use super::event::Event;
use super::stream_options::StreamOptions;
use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::nats::{Connection, check_url};
use crate::{BrokerError, ServerUrl};

/// Time limit for a request or an acknowledgement.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers a failover, and a delivery that the runner abandons after two minutes.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(300);
/// Maximum number of unacknowledged messages. The client blocks at 5,000, and a clustered stream
/// rejects messages when its queue is long.
const IN_FLIGHT_MAX: usize = 500;
/// The server's limit for the name of a stream. It also keeps subjects within a protocol line.
const NAME_BYTES_MAX: usize = 255;

/// A sink that appends each [`Event`] to a JetStream stream.
///
/// It takes the URLs of a [`NatsBroker`](crate::NatsBroker), with these options:
///
/// | Option | Meaning |
/// | --- | --- |
/// | `stream` | The stream's name: ASCII letters, digits, `-` and `_`. Required. |
/// | `subject` | The subject of every message. `weft-events.STREAM` by default. |
/// | `maxlen` | The number of messages that a new stream keeps. 100,000 by default. |
///
/// A missing stream is created with file storage, one replica and a duplicate window of five
/// minutes. An existing stream keeps its configuration. A message's payload is the event's
/// [JSON form](Event::json), and its `Nats-Msg-Id` is the event's [identifier](Event::id). An event
/// that exceeds the server's or the stream's size limit is refused.
///
/// # Examples
///
/// ```
/// use weft_broker::sink::JetStreamSink;
///
/// let sink = JetStreamSink::new("nats://bus.internal?stream=changes".parse()?)?;
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
pub struct JetStreamSink {
    url: ServerUrl,
    stream: StreamOptions,
    subject: String,
    connection: Option<(Connection, Context)>,
}

impl JetStreamSink {
    /// Creates a sink, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for NATS, its stream or subject is missing or
    /// invalid, or a file that it names cannot be used.
    pub fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        check_url(&url, &["maxlen", "stream", "subject"])?;
        let stream = StreamOptions::parse(&url)?;
        let subject = url.option("subject");
        let problem = if !url.path().is_empty() {
            "it has a path; remove that, and name the stream with ?stream=NAME"
        } else if !is_token(&stream.name) || stream.name.len() > NAME_BYTES_MAX {
            "`stream` is not a valid name; use up to 255 ASCII letters, digits, `-` and `_`"
        } else if subject
            .is_some_and(|text| !text.split('.').all(is_token) || text.len() > NAME_BYTES_MAX)
        {
            "`subject` is not a literal subject; use up to 255 ASCII letters, digits, `-` and `_`, \
             with single dots between them"
        } else {
            let subject =
                subject.map_or_else(|| format!("weft-events.{}", stream.name), str::to_owned);
            return Ok(Self { url, stream, subject, connection: None });
        };
        Err(BrokerError::misconfigured(format_args!("invalid URL: {problem}")))
    }

    async fn create_stream(&self, context: &Context) -> Result<(), BrokerError> {
        let config = Config {
            name: self.stream.name.clone(),
            subjects: vec![self.subject.clone()],
            max_messages: self.stream.maxlen.into(),
            discard: DiscardPolicy::Old,
            duplicate_window: DUPLICATE_WINDOW,
            ..Config::default()
        };
        context.get_or_create_stream(config).await.map(drop).map_err(explain_creation)
    }

    async fn append(
        &self,
        context: &Context,
        events: &[Event],
        receipt: &mut Receipt,
    ) -> Result<(), BrokerError> {
        let mut acknowledgements = Vec::with_capacity(events.len());
        for event in events {
            let message = PublishMessage::build().payload(event.json().to_owned().into());
            let message = message.message_id(event.id()).expected_stream(&self.stream.name);
            acknowledgements.push(
                match context.send_publish(self.subject.clone(), message).await {
                    Err(error) if !is_too_large(&error) => return Err(self.explain(&error)),
                    sent => sent,
                },
            );
        }
        for (index, acknowledgement) in acknowledgements.into_iter().enumerate() {
            match async { acknowledgement?.await }.await {
                Ok(_) => receipt.accept(index),
                Err(error) if is_too_large(&error) => receipt.refuse(
                    index,
                    "the event exceeds the server's `max_payload` or the stream's `max_msg_size`",
                ),
                Err(error) => return Err(self.explain(&error)),
            }
        }
        Ok(())
    }

    fn explain(&self, error: &PublishError) -> BrokerError {
        let problem = format!("cannot append to the JetStream stream: {error}");
        let remedy = format!("check that the stream has the subject {}", self.subject);
        if server_code(error) == Some(ErrorCode::STREAM_NOT_MATCH) {
            BrokerError::misconfigured(format_args!("{problem}; {remedy}"))
        } else if error.kind() == PublishErrorKind::StreamNotFound {
            // The stream may also have been deleted, or be electing a leader.
            BrokerError::unavailable(format_args!("{problem}; {remedy}"))
        } else {
            BrokerError::unavailable(problem)
        }
    }
}

impl Sink for JetStreamSink {
    fn info(&self) -> SinkInfo {
        SinkInfo::new(self.stream.address(&self.url), Accepts::Events)
            .batch_items_max(IN_FLIGHT_MAX)
    }

    fn duplicate(&self) -> Option<DynSink> {
        let (url, stream, subject) = (self.url.clone(), self.stream.clone(), self.subject.clone());
        Some(DynSink::new(Self { url, stream, subject, connection: None }))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let Batch::Events(events) = batch else { return Err(batch.unsupported()) };
        // The connection is put back only after a success, so cancellation also drops it.
        let is_new = self.connection.is_none();
        let (mut connection, context) = match self.connection.take() {
            Some(connected) => connected,
            None => {
                let connection = Connection::open(&self.url).await?;
                let builder = ContextBuilder::new().timeout(RESPONSE_TIMEOUT);
                let context = builder.build(connection.client.clone());
                (connection, context)
            }
        };
        let delivery = async {
            if is_new {
                self.create_stream(&context).await?;
            }
            self.append(&context, events, receipt).await
        };
        // NATS reports a denied subject outside of the request, which would only time out.
        tokio::select! {
            biased;
            failure = connection.failure() => return Err(failure),
            result = delivery => result?,
        }
        self.connection = Some((connection, context));
        Ok(())
    }
}

impl fmt::Debug for JetStreamSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JetStreamSink").field(&self.url).field(&self.stream).finish()
    }
}

/// Returns `true` if `text` has no meaning in the syntax of subjects.
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

fn server_code(error: &PublishError) -> Option<ErrorCode> {
    Some(error.source()?.downcast_ref::<jetstream::Error>()?.error_code())
}

fn is_too_large(error: &PublishError) -> bool {
    error.kind() == PublishErrorKind::MaxPayloadExceeded
        || server_code(error) == Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM)
}

fn explain_creation(error: CreateStreamError) -> BrokerError {
    let problem = format!("cannot open the JetStream stream: {error}");
    let remedy = match error.kind() {
        CreateStreamErrorKind::JetStreamUnavailable => "enable JetStream on the server",
        CreateStreamErrorKind::JetStream(cause) => match cause.error_code() {
            ErrorCode::JETSTREAM_NOT_ENABLED | ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT => {
                "enable JetStream on the server and for the account"
            }
            ErrorCode::STREAM_SUBJECT_OVERLAP => "set `subject` to one that no other stream has",
            _ if cause.code() == 400 => "create the stream with settings that the account allows",
            _ => return BrokerError::unavailable(problem),
        },
        _ => return BrokerError::unavailable(problem),
    };
    BrokerError::misconfigured(format_args!("{problem}; {remedy}"))
}
