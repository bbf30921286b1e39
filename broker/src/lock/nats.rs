//! Locks on NATS: a key-value bucket whose entries expire after the time to live.
//!
//! The bucket is `weft-locks-NAMESPACE`. A lock's key is `v1.` and its name, in which every byte
//! but letters, digits, `-` and `_` is written as `=XX`. The value is the owner's ID.
//!
//! This uses the bucket's stream instead of the client's key-value API. That API reads from any
//! replica, and a stale read would make a holder give up its lock. It also cannot create a bucket
//! on NATS 2.9, whose account information it fails to parse.

use std::fmt::Display;
use std::time::Duration;

use async_nats::header::{HeaderMap, NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, NATS_MESSAGE_ID};
use async_nats::jetstream::context::RequestErrorKind;
use async_nats::jetstream::publish::PublishAck;
use async_nats::jetstream::response::Response;
use async_nats::jetstream::stream::{LastRawMessageErrorKind, Stream};
use async_nats::jetstream::{self, Context, ErrorCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::{Value, json};

use super::protocol::compare_and_set::{Bucket, CompareAndSet, Entry};
use crate::{BrokerError, ServerUrl};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
/// A cluster drops the requests that arrive during an election, so opening the bucket repeats them
/// after this time. Renewals wait for that. The time limit of the connection ends the repeats.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct KeyValue {
    client: async_nats::Client,
    stream: Stream<()>,
    bucket: String,
}

pub(super) async fn connect(
    url: ServerUrl,
    namespace: String,
    ttl: Duration,
) -> Result<CompareAndSet<KeyValue>, BrokerError> {
    crate::nats::check_url(&url, &[])?;
    if !url.path().is_empty() {
        return Err(BrokerError::misconfigured(
            "invalid URL: the namespace names the bucket of the locks; remove the path",
        ));
    }
    let client = crate::nats::connect(&url).await?;
    let context = jetstream::new(client.clone());
    let bucket = format!("weft-locks-{namespace}");
    let actual = open_bucket(&context, &bucket, ttl).await?;
    if actual != ttl {
        let actual = if actual.is_zero() { "unlimited".to_owned() } else { format!("{actual:?}") };
        return Err(BrokerError::misconfigured(format_args!(
            "the time to live of the bucket {bucket} is {actual}, not {ttl:?}; give all clients \
             the bucket's time to live, or use another namespace"
        )));
    }
    let stream = context.get_stream_no_info(format!("KV_{bucket}")).await;
    let stream = stream.map_err(|error| failed("open", &bucket, error))?;
    Ok(CompareAndSet(KeyValue { client, stream, bucket }))
}

/// Creates the bucket unless it exists, and returns its time to live.
async fn open_bucket(
    context: &Context,
    bucket: &str,
    ttl: Duration,
) -> Result<Duration, BrokerError> {
    let mut context = context.clone();
    context.set_timeout(REPEAT_INTERVAL);
    let request = async |operation: &str, body: Value| loop {
        let subject = format!("STREAM.{operation}.KV_{bucket}");
        let (code, text) = match context.request::<_, _, Response<Value>>(subject, &body).await {
            Ok(Response::Ok(info)) => return Ok(info["config"]["max_age"].as_u64()),
            Ok(Response::Err { error }) => (error.error_code(), error.to_string()),
            Err(error) if error.kind() == RequestErrorKind::NoResponders => {
                (ErrorCode::JETSTREAM_NOT_ENABLED, String::new())
            }
            Err(error) if error.kind() == RequestErrorKind::TimedOut => continue,
            Err(error) => return Err(failed("open", bucket, error)),
        };
        return match code {
            ErrorCode::STREAM_NOT_FOUND | ErrorCode::STREAM_NAME_EXIST => Ok(None),
            ErrorCode::JETSTREAM_NOT_ENABLED | ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT => {
                Err(BrokerError::misconfigured(
                    "locks on NATS need JetStream, which is off; start the server with \
                     --jetstream, and enable it for the account",
                ))
            }
            _ => Err(failed("open", bucket, text)),
        };
    };
    // These settings make a stream a bucket, with a history of one value.
    let config = json!({
        "name": format!("KV_{bucket}"),
        "subjects": [format!("$KV.{bucket}.>")],
        "max_age": u64::try_from(ttl.as_nanos()).unwrap_or(u64::MAX),
        "max_msgs_per_subject": 1,
        "storage": "file",
        "discard": "new",
        "allow_rollup_hdrs": true,
        "deny_delete": true,
    });
    // The last step finds a bucket that another client has just created with other settings.
    for (operation, body) in [("INFO", json!({})), ("CREATE", config), ("INFO", json!({}))] {
        if let Some(nanos) = request(operation, body).await? {
            return Ok(Duration::from_nanos(nanos));
        }
    }
    Err(failed("open", bucket, "it was deleted at the same time"))
}

impl KeyValue {
    fn subject(&self, name: &[u8]) -> String {
        let key = percent_encode(name, ESCAPED).to_string().replace('%', "=");
        format!("$KV.{}.v1.{key}", self.bucket)
    }
}

impl Bucket for KeyValue {
    async fn read(&self, name: &[u8]) -> Result<Entry, BrokerError> {
        match self.stream.get_last_raw_message_by_subject(&self.subject(name)).await {
            Ok(message) => {
                // Every kind of deletion leaves a message without a value.
                let owner = (!message.payload.is_empty()).then(|| message.payload.to_vec());
                Ok(Entry { revision: message.sequence, owner })
            }
            Err(error) if error.kind() == LastRawMessageErrorKind::NoMessageFound => {
                Ok(Entry::default())
            }
            Err(error) => Err(failed("read", &self.bucket, error)),
        }
    }

    async fn write(
        &self,
        name: &[u8],
        owner: Option<&str>,
        expected: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let mut headers = HeaderMap::new();
        headers.insert(NATS_EXPECTED_LAST_SUBJECT_SEQUENCE, expected.to_string());
        // A replicated stream of NATS 2.9 can accept concurrent writes that expect the same nonzero
        // revision. It does reject the second of two writes with one ID.
        if expected != 0 && !self.client.is_server_compatible(2, 10, 0) {
            headers.insert(NATS_MESSAGE_ID, format!("after-{expected}"));
        }
        if owner.is_none() {
            headers.insert("KV-Operation", "DEL");
        }
        let value = owner.unwrap_or_default().to_owned().into();
        let reply = self.client.request_with_headers(self.subject(name), headers, value).await;
        let reply = reply.map_err(|error| failed("write to", &self.bucket, error))?;
        let conflicts =
            [ErrorCode::STREAM_WRONG_LAST_SEQUENCE, ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT];
        match serde_json::from_slice::<Response<PublishAck>>(&reply.payload) {
            Ok(Response::Ok(ack)) => Ok((!ack.duplicate).then_some(ack.sequence)),
            Ok(Response::Err { error }) if conflicts.contains(&error.error_code()) => Ok(None),
            Ok(Response::Err { error }) => Err(failed("write to", &self.bucket, error)),
            Err(error) => Err(failed("write to", &self.bucket, error)),
        }
    }
}

fn failed(action: &str, bucket: &str, error: impl Display) -> BrokerError {
    BrokerError::unavailable(format_args!("cannot {action} the bucket {bucket}: {error}"))
}
