//! Change data capture with Redis keyspace notifications.

use futures_util::StreamExt as _;
use redis::{Client, RedisError};
use tokio::sync::mpsc;
use weft::Mesh;

use super::turns::{Beat, Heard};
use super::{Feed, follow, turns_of};

/// Invalidates keys on all peers when Redis reports that they have changed.
///
/// Follows the Redis keys that start with `prefix` in database number `database`, and invalidates
/// them in `namespace` with the prefix removed. The function runs until this peer leaves the mesh,
/// and reconnects after errors.
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh, client: redis::Client) {
/// tokio::spawn(async move { weft_store::follow_redis(&mesh, "users", &client, 0, "users:").await });
/// # }
/// ```
///
/// Enable keyspace notifications with `notify-keyspace-events KA` in the server's configuration
/// file. `CONFIG SET` alone does not survive a restart. Redis reports an expired key when it
/// removes the key, and does not report `FLUSHDB`: call [`Mesh::invalidate_all`] after that
/// command. Redis Cluster is not supported.
///
/// Several processes can follow the same keys. One publishes, and another takes over if it stops,
/// as with `follow_postgres`.
#[doc(alias("cdc", "keyspace_notifications"))]
pub async fn follow_redis(
    mesh: &Mesh,
    namespace: &str,
    client: &Client,
    database: u32,
    prefix: impl AsRef<[u8]>,
) {
    let keys = [format!("__keyspace@{database}__:").as_bytes(), prefix.as_ref()].concat();
    let turns = turns_of(mesh, namespace, &keys).into_bytes();
    follow(KeyspaceEvents { client, keys, turns }, mesh, namespace).await;
}

struct KeyspaceEvents<'a> {
    client: &'a Client,
    /// What the channels of the events begin with.
    keys: Vec<u8>,
    turns: Vec<u8>,
}

impl Feed for KeyspaceEvents<'_> {
    type Error = RedisError;

    async fn hear(&self, heard: mpsc::Sender<Heard>) -> Result<(), RedisError> {
        let mut connection = self.client.get_async_pubsub().await?;
        connection.subscribe(&self.turns).await?;
        connection.psubscribe([&crate::redis::literal(&self.keys)[..], b"*"].concat()).await?;
        let mut messages = connection.into_on_message();
        while let Some(message) = messages.next().await {
            let channel: Vec<u8> = message.get_channel()?;
            let told = if channel == self.turns {
                let beat: String = message.get_payload()?;
                match Beat::read(&beat) {
                    Some(beat) => Heard::Beat(beat),
                    None => continue,
                }
            } else {
                Heard::Key(channel[self.keys.len()..].to_vec())
            };
            if heard.send(told).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn tell(&self, beat: Beat) -> Result<(), RedisError> {
        let mut connection = self.client.get_multiplexed_async_connection().await?;
        let publish = redis::cmd("PUBLISH").arg(&self.turns).arg(beat.write()).to_owned();
        publish.query_async(&mut connection).await
    }
}
