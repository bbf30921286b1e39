//! A temporary logical slot, which the server drops when its follower dies, freezes or falls behind.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::follow::feed::{Fault, step};
use crate::follow::random_id;
use crate::follow::session::{COMMAND_TIMEOUT, SUBSCRIPTION_WAITS};
use crate::follow::source::client::Purpose;
use crate::follow::source::rows::Rows;
use crate::follow::source::server::Server;

/// Creating a slot waits for open transactions. After this long, the follower starts again.
pub(in crate::follow::source) const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a new slot may wait for transactions, if no long one was open before.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The same otherwise. A follower that freezes during the wait keeps its slot for this long.
const CREATION_TIMEOUT_MAX: Duration = Duration::from_secs(900);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The first two end the session of a frozen follower.
const SETTINGS: &str = "SET wal_sender_timeout = '30s'; SET idle_session_timeout = '30s'; \
    SET statement_timeout = 0";
/// Ends the wait of a killed follower. Not every operating system has it.
const CONNECTION_CHECK: &str = "SET client_connection_check_interval = '1s'";

const BEHIND: &str = "the follower is over 5 s behind the write-ahead log, and flushes until it \
    catches up; if no large transaction explains that, give the server and the agent more CPU time";

/// The server would take the follower for a standby, and commits would lose their protection.
const SYNCHRONOUS: &str = r#"
    SELECT 'synchronous_standby_names matches this follower; list the standbys by name, and give '
        'the follower another application_name'
    FROM lower(current_setting('synchronous_standby_names')) names,
        lower(current_setting('application_name')) own
    WHERE regexp_split_to_array(names, '[[:space:],()"]+') && ARRAY['*', nullif(own, '')]
        OR strpos(names, '"' || replace(own, '"', '""') || '"') > 0"#;

const REQUIREMENTS: &str = "
    SELECT problem FROM (VALUES
        (pg_is_in_recovery(), 'the server is a standby; set `url` to the primary'),
        (current_setting('wal_level') <> 'logical',
            'wal_level is not logical; set it and restart the server, or use mode = \"notify\"'),
        (NOT EXISTS (SELECT FROM pg_roles WHERE rolname = session_user AND (rolreplication OR rolsuper)
                OR rolname = 'rds_replication' AND pg_has_role(oid, 'MEMBER')),
            concat('the role may not read the log; run ALTER ROLE ', quote_ident(session_user),
                ' REPLICATION')),
        ((SELECT count(*) FROM pg_replication_slots) >= current_setting('max_replication_slots')::int,
            'no slot is free; raise max_replication_slots, for each follower and for a check'),
        ((SELECT count(*) FROM pg_stat_replication) >= current_setting('max_wal_senders')::int,
            'no sender is free; raise max_wal_senders, for each follower and for a check'),
        (NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'weft_source'),
            'the publication weft_source is missing; run the script that `weft source sql` prints '
            'for this configuration')
    ) requirements (is_unmet, problem) WHERE is_unmet
    UNION ALL
    SELECT concat('the role lacks a privilege; run GRANT EXECUTE ON FUNCTION ', oid::regprocedure,
        ' TO ', quote_ident(current_user))
    FROM pg_proc WHERE NOT has_function_privilege(oid, 'EXECUTE')
        AND proname IN ('pg_create_logical_replication_slot', 'pg_logical_emit_message')";

/// Returns each setting or privilege that log mode lacks, with its remedy.
pub(in crate::follow::source) async fn requirements(
    server: &mut Server,
) -> Result<Vec<String>, Fault> {
    server.texts(&format!("{REQUIREMENTS}; {SYNCHRONOUS}")).await
}

pub(in crate::follow::source) struct Slot {
    name: String,
    pub(super) progress: Arc<Progress>,
}

/// Positions in the log. One task uses them, so any ordering will do.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) received: AtomicU64,
    /// A position that was received before a successful check and is not confirmed yet, or 0.
    pub(super) checked: AtomicU64,
}

impl Slot {
    /// Returns the slot and its stream. Every commit is either in the stream, or visible by now.
    pub(super) async fn create(feed: &Rows, control: &mut Server) -> Result<(Self, Server), Fault> {
        let problems = step("check the server", COMMAND_TIMEOUT, requirements(control)).await?;
        problems.first().map_or(Ok(()), |problem| Err(Fault::connection(problem)))?;
        // A slot that waited for these would retain the log for as long as they last.
        let start = Instant::now();
        wait_for_open_transactions(control).await?;
        // Where long transactions overlap, the server waits for two more generations of them.
        let limit = (CREATION_TIMEOUT + 3 * start.elapsed()).min(CREATION_TIMEOUT_MAX);

        let connect = feed.open(Purpose::Replication);
        let mut stream = step("connect", feed.source.address.timeout(), connect).await?;
        let slot = Self { name: format!("weft_{:016x}", random_id()), progress: Arc::default() };
        let name = &slot.name;
        let creation = async {
            stream.query(SETTINGS).await?;
            let _ = stream.query(CONNECTION_CHECK).await;
            // Unlike the replication command, the function obeys that check and this timeout.
            let create = format!(
                "SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = {}; \
                 SELECT pg_create_logical_replication_slot('{name}', 'pgoutput', true)",
                limit.as_millis()
            );
            match stream.query(&create).await {
                Err(error) if error.code == "57014" => Err(Fault::connection(SUBSCRIPTION_WAITS)),
                result => result.map_err(Fault::from),
            }?;
            // A commit that precedes the slot can still be waiting for a synchronous standby.
            wait_for_open_transactions(&mut stream).await?;
            let start = format!(
                "START_REPLICATION SLOT {name} LOGICAL 0/0 (proto_version '2', \
                 publication_names 'weft_source', messages 'true', streaming 'on')"
            );
            stream.connection.start_copy(&start).await.map_err(Fault::from)
        };
        // These also end the wait if the server stops responding.
        let checks = async {
            loop {
                sleep(POLL_INTERVAL_MAX).await;
                step("check the slot", COMMAND_TIMEOUT, slot.check(control, 0)).await?;
            }
        };
        tokio::select! {
            result = step("create a slot", limit * 2, creation) => result?,
            failed = checks => return failed,
        }
        Ok((slot, stream))
    }

    /// Fails if the slot could harm the server. Returns a problem if it has not reached `position`.
    ///
    /// An open transaction keeps the slot from releasing any later log, however fast it is read.
    pub(in crate::follow::source) async fn check(
        &self,
        server: &mut Server,
        position: u64,
    ) -> Result<Option<&'static str>, Fault> {
        let received = self.progress.received.load(Relaxed);
        let query = format!(
            "{SYNCHRONOUS} UNION ALL
            SELECT 'the slot retained 1 GiB more than max_wal_size, so it was dropped; look for a '
                'long transaction (see `xact_start` in pg_stat_activity)'
            FROM pg_replication_slots WHERE slot_name = '{}' AND pg_current_wal_lsn() - restart_lsn
                > pg_size_bytes(current_setting('max_wal_size')) + pg_size_bytes('1GB')",
            self.name
        );
        if let Some(problem) = server.texts(&query).await?.first() {
            return Err(Fault::connection(problem));
        }
        self.progress.checked.store(received, Relaxed);
        Ok((received < position).then_some(BEHIND))
    }
}

/// Waits until the transactions that have written so far have ended.
async fn wait_for_open_transactions(server: &mut Server) -> Result<(), Fault> {
    // A snapshot does not list the transactions that are newer than the last one to end.
    let next = server.value("SET LOCAL synchronous_commit = off; SELECT pg_current_xact_id()");
    let (next, start): (u64, _) = (step("wait", COMMAND_TIMEOUT, next).await?, Instant::now());
    let oldest = "SELECT pg_snapshot_xmin(pg_current_snapshot())";
    while step("wait", COMMAND_TIMEOUT, server.value::<u64>(oldest)).await? < next {
        sleep(start.elapsed().min(POLL_INTERVAL_MAX)).await;
    }
    Ok(())
}
