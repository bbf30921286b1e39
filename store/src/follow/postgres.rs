//! Change data capture with PostgreSQL `LISTEN` and `NOTIFY`.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use sqlx::postgres::{PgListener, PgPoolOptions};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool, Row as _};
use weft::Mesh;

use super::feed::{ChangeKind, Check, Control, Fault, FaultKind, Feed, Listener, Message};
use super::{ChannelName, POSTGRES_IDENTITY, follow};

/// The SQLSTATE of a server that is starting up or shutting down.
const CANNOT_CONNECT_NOW: &str = "57P03";
/// Returns a version of the triggers of table `$1` that notify channel `$2`, or no row unless they
/// cover `INSERT`, `DELETE` and `UPDATE`, which are the bits 4, 8 and 16 of `tgtype`.
const TRIGGERS: &str = "
    SELECT string_agg(t.xmin::text, ' ' ORDER BY t.oid)
    FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
    WHERE t.tgrelid = to_regclass($1) AND t.tgenabled IN ('O', 'A') AND p.prosrc ~* 'notify'
      AND (strpos(p.prosrc, $2) > 0 OR p.prosrc ~* 'tg_table_name'
           OR position(convert_to($2, 'UTF8') IN t.tgargs) > 0)
    HAVING bit_or(t.tgtype::int) & 28 = 28";

/// Invalidates keys on all peers when PostgreSQL sends their names on a `NOTIFY` channel.
///
/// Each payload on `channel` is a key of `namespace`. An empty payload invalidates the whole
/// namespace. The function runs until this peer leaves the mesh, and reconnects after errors. With
/// a trigger, programs that write to the database need not know about Weft:
///
/// ```sql
/// CREATE FUNCTION notify_users() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
///   IF TG_OP = 'TRUNCATE' THEN PERFORM pg_notify('users', '');
///   ELSE
///     IF TG_OP <> 'INSERT' THEN PERFORM pg_notify('users', OLD.id::text); END IF;
///     IF TG_OP <> 'DELETE' THEN PERFORM pg_notify('users', NEW.id::text); END IF;
///   END IF;
///   RETURN NULL;
/// END $$;
/// CREATE TRIGGER notify_rows AFTER INSERT OR UPDATE OR DELETE ON users
///   FOR EACH ROW EXECUTE FUNCTION notify_users();
/// CREATE TRIGGER notify_truncate AFTER TRUNCATE ON users EXECUTE FUNCTION notify_users();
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
/// Several processes can follow the same channel. One in each region publishes the invalidations.
/// If it stops, another takes over within five seconds and publishes the changes it received in the
/// meantime. Followers exchange heartbeats on a separate channel whose name starts with `weft:`.
///
/// If no follower was listening throughout, as on first start or after a database restart, changes
/// may have been missed. The whole namespace is then [soft-invalidated](weft::Invalidate::soft),
/// after `LISTEN` has succeeded. The same happens within about 35 seconds if the address leads to
/// another server while the old one keeps running, and in place of the backlog if the publisher
/// falls 100,000 changes or 32 MiB of keys behind.
///
/// # Failures
///
/// A follower that cannot connect, or stops receiving heartbeats, logs a warning and reconnects.
/// Until it succeeds, it soft-invalidates the namespace every five seconds, unless another follower
/// confirms that it still listens. A server that refuses connections gets 30 seconds to restart
/// before the first of these invalidations.
///
/// # Requirements
///
/// `pool` provides only its [connect options](sqlx::Pool::connect_options). The follower opens two
/// connections of its own, without the pool's callbacks, and briefly a third every 30 seconds to
/// detect that the address leads to another server. Connect to the primary, directly or through a
/// pooler in session mode. PostgreSQL delivers a notification when its transaction commits, and
/// limits the payload to 8,000 bytes. Use [`follow_postgres_tables`] to verify the triggers too.
#[doc(alias("cdc", "listen"))]
pub async fn follow_postgres(mesh: &Mesh, namespace: &str, pool: &PgPool, channel: &str) {
    follow_postgres_tables(mesh, namespace, pool, channel, &[]).await;
}

/// Like [`follow_postgres`], but also checks every second that `tables` have their triggers.
///
/// Each table needs enabled triggers for `INSERT`, `UPDATE` and `DELETE`. A trigger counts if the
/// source of its function contains `notify`, and the channel appears in that source or in the
/// trigger's arguments, or the source uses `TG_TABLE_NAME`. A name can include a schema.
///
/// While a table or trigger is missing, the follower logs a warning and soft-invalidates the
/// namespace every five seconds.
pub async fn follow_postgres_tables(
    mesh: &Mesh,
    namespace: &str,
    pool: &PgPool,
    channel: &str,
    tables: &[&str],
) {
    let tables = tables.iter().map(ToString::to_string).collect();
    let heartbeats = ChannelName::new(mesh, namespace, channel.as_bytes()).finish();
    let feed =
        Notifications { pool: pool.clone(), channel: channel.to_owned(), heartbeats, tables };
    follow(feed, mesh, namespace, false).await;
}

#[derive(Clone)]
struct Notifications {
    /// The application's pool. Its options are read for every connection, because they can change.
    pool: PgPool,
    channel: String,
    heartbeats: String,
    tables: Vec<String>,
}

impl Feed for Notifications {
    type Control = Sender;
    type Listener = Receiver;

    fn address(&self) -> String {
        let options = self.pool.connect_options();
        format!("{}:{}", options.get_host(), options.get_port())
    }

    async fn connect(&self) -> Result<Sender, Fault> {
        let mut connection = PgConnection::connect_with(&self.pool.connect_options()).await?;
        let server = identify(&mut connection).await?;
        Ok(Sender { connection, server, feed: self.clone(), versions: BTreeMap::new() })
    }

    async fn subscribe(&self, _: &mut Sender) -> Result<Receiver, Fault> {
        // `PgListener` accepts only a pool, so it gets a private one.
        let pool = PgPoolOptions::new().max_connections(1).max_lifetime(None).idle_timeout(None);
        let pool = pool.connect_lazy_with((*self.pool.connect_options()).clone());
        let mut listener = PgListener::connect_with(&pool).await?;
        // Reconnecting would hide that notifications were lost.
        listener.eager_reconnect(false);
        listener.listen_all([self.channel.as_str(), self.heartbeats.as_str()]).await?;
        Ok(Receiver { listener, heartbeats: self.heartbeats.clone() })
    }
}

struct Sender {
    connection: PgConnection,
    server: String,
    feed: Notifications,
    /// The version of each table's triggers at the last check.
    versions: BTreeMap<String, Option<String>>,
}

impl Control for Sender {
    fn server(&self) -> &str {
        &self.server
    }

    async fn send(&mut self, text: &str) -> Result<(), Fault> {
        // Behind a stalled commit, an abandoned heartbeat would keep its connection on the server.
        let query = "SELECT pg_notify($1, $2), set_config('lock_timeout', '2900ms', true)";
        let notify = sqlx::query(query).bind(&self.feed.heartbeats).bind(text);
        notify.execute(&mut self.connection).await?;
        Ok(())
    }

    async fn check(&mut self) -> Result<Check, Fault> {
        if identify(&mut self.connection).await? != self.server {
            return Err(Fault::connection("the server or its read-only mode has changed"));
        }
        let (mut check, channel) = (Check::default(), &self.feed.channel);
        for table in &self.feed.tables {
            let query = sqlx::query_scalar(TRIGGERS).bind(table).bind(channel);
            let version: Option<String> = query.fetch_optional(&mut self.connection).await?;
            if version.is_none() {
                check.unverified = Some(format!(
                    "the table {table:?} lacks an enabled trigger that notifies {channel:?} of \
                     INSERT, UPDATE and DELETE; create or enable it, or correct the names"
                ));
            }
            // A bulk load can disable a trigger and enable it again between two checks.
            let previous = self.versions.insert(table.clone(), version.clone());
            check.was_replaced |= previous.is_some_and(|previous| previous != version);
        }
        Ok(check)
    }
}

struct Receiver {
    listener: PgListener,
    heartbeats: String,
}

impl Listener for Receiver {
    async fn receive(&mut self) -> Result<Message, Fault> {
        let notification = self.listener.try_recv().await?;
        let notification = notification.ok_or_else(|| Fault::connection("connection lost"))?;
        Ok(match notification.payload() {
            text if notification.channel() == self.heartbeats => Message::Heartbeat(text.into()),
            "" => Message::change(ChangeKind::All, ""),
            key => Message::change(ChangeKind::Key, key),
        })
    }
}

async fn identify(connection: &mut PgConnection) -> Result<String, sqlx::Error> {
    let query = AssertSqlSafe(format!("SELECT {POSTGRES_IDENTITY}"));
    // Behind a pooler in transaction mode, a prepared statement would fail with an obscure error.
    sqlx::raw_sql(query).fetch_one(connection).await?.try_get(0)
}

impl From<sqlx::Error> for Fault {
    fn from(error: sqlx::Error) -> Self {
        let is_down = match &error {
            // A stopped server removes its Unix socket.
            sqlx::Error::Io(error) => {
                matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
            }
            sqlx::Error::Database(error) => error.code().as_deref() == Some(CANNOT_CONNECT_NOW),
            _ => false,
        };
        let kind = if is_down { FaultKind::ServerDown } else { FaultKind::Connection };
        // The full text of a server's error ends in a line number of PostgreSQL's source.
        Self::new(
            kind,
            error
                .as_database_error()
                .map_or_else(|| error.to_string(), |it| it.message().to_owned()),
        )
    }
}
