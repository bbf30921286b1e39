//! Carries a session over Redis Streams.
//!
//! The channel `weft.GROUP.NAME` is the stream `weft.{GROUP}.NAME`, and a message is an entry with
//! the one field `data`. The hash tag keeps a group on one node of a cluster, so one `XREAD` covers
//! a session.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisResult, Value, cmd};
use weft::broker::{BrokerError, Session};

use super::errors::classify;
use super::node::{self, Node};
use super::target::Target;
use crate::ServerUrl;

const FIELD: &str = "data";
/// Bounds a stream at 64 MiB, because a message has at most 64 KiB.
const MAXLEN_DEFAULT: u32 = 1_000;
/// A shorter mailbox would lose probes before its reader sees them.
const MAXLEN_MIN: u32 = 10;
/// A stream is deleted this long after its last entry, which removes the mailboxes of dead peers.
const EXPIRY: Duration = Duration::from_secs(60);
/// Maximum entries per stream and read. For two streams, that fits the session's queue of 4 MiB.
const READ_COUNT: usize = 32;

/// Returns the URL's `maxlen` option or its default.
pub(super) fn maxlen(url: &ServerUrl) -> Result<u32, BrokerError> {
    let Some(text) = url.option("maxlen") else { return Ok(MAXLEN_DEFAULT) };
    text.parse().ok().filter(|&maxlen| maxlen >= MAXLEN_MIN).ok_or_else(|| {
        BrokerError::misconfigured(format_args!(
            "invalid URL: `maxlen` is not a number from {MAXLEN_MIN} to {}; write it like \
             maxlen={MAXLEN_DEFAULT}",
            u32::MAX
        ))
    })
}

/// The ID of an entry: the server's time in milliseconds, and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u64, u64);

impl Id {
    fn parse(text: &str) -> Option<Self> {
        let (millis, sequence) = text.split_once('-')?;
        Some(Self(millis.parse().ok()?, sequence.parse().ok()?))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// The last entry that was read from a channel's stream.
struct Cursor<'a> {
    channel: &'a str,
    key: String,
    id: Id,
}

fn key(channel: &str) -> String {
    let (group, name) = channel.rsplit_once('.').unwrap_or((channel, ""));
    format!("weft.{{{}}}.{name}", group.trim_start_matches("weft."))
}

pub(super) async fn run(
    target: &Target,
    mut node: Node,
    session: &Session,
    maxlen: u32,
) -> Result<(), BrokerError> {
    let mut cursors = open_cursors(&mut node.connection, session).await;
    // A node of a cluster names the owner of the streams if it is another node.
    if let Err(error) = &cursors
        && let Some((address, _)) = error.redirect_node()
        && let Some((host, port)) = address.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        node = node::open(target, node.resolve(host, port)).await?;
        cursors = open_cursors(&mut node.connection, session).await;
    }
    let cursors = cursors.map_err(classify)?;
    // A blocked `XREAD` holds up every other command on its connection.
    let reader = node::open_connection(&node.client).await.map_err(classify)?;
    tokio::select! {
        result = node::watch_role(target, node.connection.clone()) => result,
        result = append(node.connection, session, maxlen) => result,
        result = read(reader, session, cursors) => result,
    }
}

/// Starts at the saved positions, or else at the tails.
async fn open_cursors<'a>(
    connection: &mut MultiplexedConnection,
    session: &'a Session,
) -> RedisResult<Vec<Cursor<'a>>> {
    let mut cursors = Vec::new();
    for channel in session.channels() {
        let (key, mut query) = (key(channel), cmd("XREVRANGE"));
        query.arg(&key).arg(&["+", "-", "COUNT", "1"]);
        let last: Vec<Value> = query.query_async(connection).await?;
        let tail = last.first().and_then(parse_entry).map_or_else(Id::default, |(id, _)| id);
        // After a restart or failover, new entries can have lower IDs than the saved position.
        let saved = session.position(channel).and_then(|text| Id::parse(&text));
        let id = saved.map_or(tail, |saved| saved.min(tail));
        session.set_position(channel, id.to_string());
        cursors.push(Cursor { channel, key, id });
    }
    Ok(cursors)
}

async fn append(
    mut connection: MultiplexedConnection,
    session: &Session,
    maxlen: u32,
) -> Result<(), BrokerError> {
    loop {
        // A transaction, so that a broken connection cannot leave a stream without an expiry.
        let mut transaction = Pipeline::new();
        transaction.atomic();
        let mut keys = BTreeSet::new();
        for message in session.outgoing().await {
            let key = key(&message.channel);
            transaction.cmd("XADD").arg(&key).arg("MAXLEN").arg(maxlen).arg("*");
            transaction.arg(FIELD).arg(message.payload);
            keys.insert(key);
        }
        for key in keys {
            transaction.cmd("EXPIRE").arg(key).arg(EXPIRY.as_secs());
        }
        transaction.exec_async(&mut connection).await.map_err(classify)?;
    }
}

async fn read(
    mut connection: MultiplexedConnection,
    session: &Session,
    mut cursors: Vec<Cursor<'_>>,
) -> Result<(), BrokerError> {
    loop {
        let mut query = cmd("XREAD");
        query.arg("COUNT").arg(READ_COUNT).arg("BLOCK").arg(0).arg("STREAMS");
        for cursor in &cursors {
            query.arg(&cursor.key);
        }
        for cursor in &cursors {
            query.arg(cursor.id.to_string());
        }
        let reply: Value = query.query_async(&mut connection).await.map_err(classify)?;
        let entries = merge(&reply, &cursors)
            .ok_or_else(|| BrokerError::unavailable("Redis sent a malformed reply to XREAD"))?;
        for (id, index, payload) in entries {
            session.deliver(cursors[index].channel, payload);
            cursors[index].id = id;
        }
        for cursor in &cursors {
            session.set_position(cursor.channel, cursor.id.to_string());
        }
    }
}

/// Returns the ID, cursor index and payload of the entries in a reply to `XREAD`, oldest first.
///
/// While a stream has more entries to read, newer entries of other streams are left for a later
/// read. Otherwise a mailbox would overtake a backlog of broadcasts: peers would repair records
/// that are about to arrive, and probes would not reveal the lag.
fn merge<'a>(reply: &'a Value, cursors: &[Cursor<'_>]) -> Option<Vec<(Id, usize, &'a [u8])>> {
    let (mut merged, mut complete_until) = (Vec::new(), Id(u64::MAX, u64::MAX));
    for stream in reply.as_sequence()? {
        let [Value::BulkString(key), Value::Array(entries)] = stream.as_sequence()? else {
            return None;
        };
        let index = cursors.iter().position(|cursor| cursor.key.as_bytes() == key)?;
        for entry in entries {
            let (id, payload) = parse_entry(entry)?;
            merged.push((id, index, payload));
        }
        if entries.len() >= READ_COUNT {
            complete_until = complete_until.min(merged.last()?.0);
        }
    }
    merged.retain(|(id, ..)| *id <= complete_until);
    merged.sort_by_key(|(id, ..)| *id);
    Some(merged)
}

/// Returns an entry's ID and payload. The payload of another program's entry is empty, which the
/// session counts as foreign.
fn parse_entry(entry: &Value) -> Option<(Id, &[u8])> {
    let [Value::BulkString(id), fields] = entry.as_sequence()? else { return None };
    let payload = match fields.as_sequence()? {
        [Value::BulkString(field), Value::BulkString(payload)] if field == FIELD.as_bytes() => {
            payload.as_slice()
        }
        _ => &[],
    };
    Some((Id::parse(str::from_utf8(id).ok()?)?, payload))
}
