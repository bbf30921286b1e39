//! Change data capture with PostgreSQL `LISTEN` and `NOTIFY`.

use sqlx::PgPool;
use sqlx::postgres::PgListener;
use tokio::sync::mpsc;
use weft::Mesh;

use super::turns::{Beat, Heard};
use super::{Feed, follow, turns_of};

/// Invalidates keys on all peers when PostgreSQL sends their names on a `NOTIFY` channel.
///
/// Each payload on `channel` is a key of `namespace`. An empty payload invalidates the whole
/// namespace. The function runs until this peer leaves the mesh, and reconnects after errors. With
/// a trigger, programs that write to the database need not know about Weft:
///
/// ```sql
/// CREATE FUNCTION tell_users() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
///   IF TG_OP = 'TRUNCATE' THEN PERFORM pg_notify('users', '');
///   ELSE
///     IF TG_OP <> 'INSERT' THEN PERFORM pg_notify('users', OLD.id::text); END IF;
///     IF TG_OP <> 'DELETE' THEN PERFORM pg_notify('users', NEW.id::text); END IF;
///   END IF;
///   RETURN NULL;
/// END $$;
/// CREATE TRIGGER tell AFTER INSERT OR UPDATE OR DELETE ON users FOR EACH ROW EXECUTE FUNCTION tell_users();
/// CREATE TRIGGER tell_all AFTER TRUNCATE ON users EXECUTE FUNCTION tell_users();
/// ```
///
/// Keys in an [`SqlStore`](crate::SqlStore) table are bytes, so use `convert_from(OLD.id, 'UTF8')`.
///
/// ```no_run
/// # async fn example(mesh: weft::Mesh, pool: sqlx::PgPool) {
/// tokio::spawn(async move { weft_store::follow_postgres(&mesh, "users", &pool, "users").await });
/// # }
/// ```
///
/// # Failover
///
/// Several processes can follow the same channel. One publishes the invalidations. If it stops,
/// another takes over within five seconds and publishes the changes it received in the meantime.
/// Followers exchange heartbeats on a separate channel whose name starts with `weft:`.
///
/// If no follower was connected throughout, as on first start or after a database restart, changes
/// may have been missed, so the whole namespace is [soft-invalidated](weft::Invalidate::soft).
///
/// # Requirements
///
/// Each follower keeps one connection from `pool` and borrows another for heartbeats. Give it a
/// pool of its own, because an exhausted pool delays invalidations. Connect directly or through a
/// pooler in session mode. PostgreSQL delivers a notification when its transaction commits, and
/// limits the payload to 8,000 bytes.
#[doc(alias("cdc", "listen"))]
pub async fn follow_postgres(mesh: &Mesh, namespace: &str, pool: &PgPool, channel: &str) {
    let turns = turns_of(mesh, namespace, channel.as_bytes());
    follow(Notifications { pool, channel, turns }, mesh, namespace).await;
}

struct Notifications<'a> {
    pool: &'a PgPool,
    channel: &'a str,
    turns: String,
}

impl Feed for Notifications<'_> {
    type Error = sqlx::Error;

    async fn hear(&self, heard: mpsc::Sender<Heard>) -> Result<(), sqlx::Error> {
        let mut listener = PgListener::connect_with(self.pool).await?;
        listener.eager_reconnect(false);
        listener.listen_all([self.channel, &self.turns]).await?;
        while let Some(told) = listener.try_recv().await? {
            let told = match told.payload() {
                beat if told.channel() == self.turns => match Beat::read(beat) {
                    Some(beat) => Heard::Beat(beat),
                    None => continue,
                },
                "" => Heard::All,
                key => Heard::Key(key.into()),
            };
            if heard.send(told).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn tell(&self, beat: Beat) -> Result<(), sqlx::Error> {
        let tell = sqlx::query("SELECT pg_notify($1, $2)").bind(&self.turns).bind(beat.write());
        tell.execute(self.pool).await?;
        Ok(())
    }
}
