//! Verifies the triggers, and detects the changes that fire none, such as `TRUNCATE`.

use std::collections::BTreeSet;

use super::Mode;
use super::function::{self, QUEUE_USAGE_MAX, SKIP_LOCK};
use super::mapping::Mapping;
use super::script::{self, FIRES_FOR_ALL_ROWS};
use super::server::{Server, columns, parse};
use crate::follow::ChannelName;
use crate::follow::feed::Fault;

const REINSTALL: &str = "run the script that `weft source sql` prints for this configuration";
pub(super) const QUEUE_PROBLEM: &str = "the triggers have stopped notifying, because the server's \
    notification queue is filling up; end the session that has run LISTEN and is frozen or in a \
    long transaction (see `wait_event` and `xact_start` in pg_stat_activity)";
const SKIPPED: &str = "a writer could not report a change, because it lacks a privilege or the \
    notification queue was filling up; run `weft source check` if this recurs";

/// The planner overestimates recursive queries, and would compile these for each check.
pub(super) const SETTINGS: &str = "SET LOCAL jit = off; SET LOCAL search_path = pg_catalog;";

/// For each row of [`script::tables`]: a member that lacks the trigger, one on which it does not
/// always fire, and two texts that describe the table.
///
/// Both change with any DDL that can change rows or hide their changes. They use `xmin`, so that DDL
/// which is undone between two checks still counts. A partition that comes and goes leaves no row,
/// but counts in the statistics of `pg_inherits`.
///
/// The first is the state, which followers of all releases compare. The second, the version, ignores
/// a `GRANT` that changes nothing: it takes renames from the table's type, and uses the table's own
/// `xmin` only where row-level security could have been switched off and on.
const TRIGGERS: &str = "
    SELECT trigger_name, problem, prosrc, missing, disabled, concat(p.xmin, states, shared),
        concat(p.xmin, versions, shared)
    FROM mapped
    LEFT JOIN pg_proc p ON proname = trigger_name AND pronamespace = to_regnamespace('weft_source'),
    LATERAL (
        SELECT min(c.oid::regclass::text) FILTER (WHERE t.oid IS NULL) AS missing,
            min(c.oid::regclass::text) FILTER (WHERE tgenabled <> 'A') AS disabled,
            bool_or(relhassubclass) AS has_children,
            array_agg(concat_ws(' ', c.oid, c.xmin, relfilenode, t.xmin, parents)
                ORDER BY c.oid) AS states,
            array_agg(concat_ws(' ', c.oid, relfilenode, t.xmin, parents,
                (SELECT xmin FROM pg_type WHERE oid = reltype),
                ARRAY(SELECT unnest(relacl)::text ORDER BY 1),
                CASE WHEN relrowsecurity OR EXISTS (SELECT FROM pg_policy WHERE polrelid = c.oid)
                    THEN c.xmin END
            ) ORDER BY c.oid) AS versions
        FROM pg_class c
        LEFT JOIN pg_trigger t
            ON tgrelid = c.oid AND tgname = trigger_name AND tgfoid = p.oid AND FIRES_FOR_ALL_ROWS,
        LATERAL (SELECT ARRAY(SELECT xmin FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno)
            OFFSET 0) inherited (parents)
        WHERE c.oid = ANY (tree)
    ) family,
    LATERAL (SELECT concat((
        SELECT array_agg(concat(a.xmin, ARRAY(
            WITH RECURSIVE types (id) AS (
                SELECT atttypid
                UNION SELECT greatest(typbasetype, typelem) FROM pg_type, types WHERE oid = id)
            SELECT e.xmin FROM pg_enum e, types WHERE enumtypid = id ORDER BY e.oid
        )) ORDER BY attnum)
        FROM pg_attribute a WHERE attrelid = root AND attnum > 0
    ), ARRAY(SELECT r.xmin FROM pg_policy r WHERE polrelid = root ORDER BY r.oid),
    CASE WHEN has_children THEN pg_stat_get_tuples_deleted('pg_inherits'::regclass) END)
    OFFSET 0) columns (shared)";

/// The queue's usage, and the state of the sequence that counts skips if every writer can use it.
const QUEUE: &str = "
    SELECT pg_notification_queue_usage(), (
        SELECT CASE WHEN has_sequence_privilege('public', oid, 'USAGE')
            AND has_function_privilege('public', 'pg_try_advisory_xact_lock_shared(int, int)', 'EXECUTE')
            AND has_schema_privilege('public', relnamespace, 'USAGE')
            THEN concat_ws(' ', oid, pg_sequence_last_value(oid)) END
        FROM pg_class WHERE relname = 'skipped' AND relnamespace = to_regnamespace('weft_source'))";

/// The state of a database at one check.
pub(super) struct Inspection {
    /// One for each trigger of the mapping.
    pub(super) tables: Vec<TableState>,
    /// Why the changes of any table may go unreported, if they may.
    pub(super) unverified: Option<String>,
    /// The state of the skip counter, if all the transactions that it counts have ended.
    skips: Option<String>,
}

pub(super) struct TableState {
    pub(super) problem: Option<String>,
    pub(super) version: String,
    /// The trigger's name and the state.
    state: (String, String),
}

impl Inspection {
    /// Returns a hash that is the same for all followers of a server.
    pub(super) fn state(&self) -> u64 {
        let states = BTreeSet::from_iter(self.tables.iter().map(|table| &table.state));
        let parts = states.into_iter().map(|(_, state)| state).chain(&self.skips);
        parts.fold(ChannelName::EMPTY, ChannelName::with).hash
    }

    /// Returns the problems of single tables.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.tables.iter().filter_map(|table| table.problem.clone())
    }
}

pub(super) async fn inspect(
    server: &mut Server,
    mapping: &Mapping,
    previous: Option<&Inspection>,
) -> Result<Inspection, Fault> {
    let query = TRIGGERS.replace("FIRES_FOR_ALL_ROWS", FIRES_FOR_ALL_ROWS);
    let query =
        format!("{SETTINGS} WITH mapped AS ({}) {query}", script::tables(&mapping.triggers));
    let mut rows = server.query(&query).await?;
    let tables = mapping.triggers.iter().map(|trigger| {
        let name = &trigger.name;
        let row = rows.iter_mut().find(|row| row.first() == Some(&Some(name.clone())));
        let [_, problem, installed, missing, disabled, state, version] =
            columns(row.map(std::mem::take).unwrap_or_default());
        // Editors and migration tools change line ends and indentation.
        let (installed, body) =
            (installed.unwrap_or_default(), function::body(trigger, mapping.mode));
        let is_intact = installed.split_whitespace().eq(body.split_whitespace());
        let fault = match (missing, disabled) {
            (Some(table), _) => Some(format!("the table {table} lacks the trigger {name}")),
            (_, Some(table)) => Some(format!(
                "the trigger {name} on {table} is disabled, or was enabled without ALWAYS"
            )),
            _ => (!is_intact).then(|| format!("the function of the trigger {name} was changed")),
        };
        TableState {
            problem: problem.or_else(|| Some(format!("{}; {REINSTALL}", fault?))),
            version: version.unwrap_or_default(),
            state: (name.clone(), state.unwrap_or_default()),
        }
    });
    let mut inspection = Inspection { tables: tables.collect(), unverified: None, skips: None };
    let previous = previous.and_then(|it| it.skips.as_ref());
    match settled_skips(server, mapping.mode, previous).await? {
        Ok(skips) => inspection.skips = Some(skips),
        // If the script has not run at all, a table's problem says so more clearly.
        Err(problem) => {
            let first = inspection.problems().next();
            inspection.unverified = first.or(Some(problem));
        }
    }
    Ok(inspection)
}

/// Returns the state of the skip counter, or why changes have gone or may go unreported.
async fn settled_skips(
    server: &mut Server,
    mode: Mode,
    previous: Option<&String>,
) -> Result<Result<String, String>, Fault> {
    let [usage, skips] = server.row(&format!("{SETTINGS} {QUEUE}")).await?;
    let Some(skips) = skips else {
        return Ok(Err(format!(
            "not every role can use the sequence weft_source.skipped and \
             pg_try_advisory_xact_lock_shared; grant the latter, or {REINSTALL}"
        )));
    };
    if mode == Mode::Notify && parse::<f64>(usage)? >= QUEUE_USAGE_MAX {
        return Ok(Err(QUEUE_PROBLEM.to_owned()));
    } else if previous.is_some_and(|previous| *previous != skips) {
        return Ok(Err(SKIPPED.to_owned()));
    } else if previous.is_some() {
        // Reading `pg_locks` briefly blocks the lock manager, so it is not done routinely.
        return Ok(Ok(skips));
    }
    // A prepared transaction has no process.
    let (class, object) = SKIP_LOCK;
    let query = format!(
        "{SETTINGS} SELECT coalesce('process ' || pid, 'PREPARE TRANSACTION') FROM pg_locks
        WHERE locktype = 'advisory' AND classid = {class} AND objid = {object} AND objsubid = 2
            AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
        ORDER BY pid LIMIT 1"
    );
    let [holder] = server.row(&query).await?;
    Ok(holder.map_or(Ok(skips), |holder| {
        Err(format!(
            "an open transaction ({holder}) has written rows without notifying; wait for it, or end it"
        ))
    }))
}
