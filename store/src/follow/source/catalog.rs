//! Verifies the triggers, and detects the changes that fire none, such as `TRUNCATE`.

use std::collections::BTreeMap;

use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use super::mapping::Trigger;
use super::name::identifier;
use super::script::{self, QUEUE_USAGE_MAX, SKIP_LOCK, TWO_PHASE_WARNING};

const REINSTALL: &str = "run the script that `weft source sql` prints for this configuration";
pub(super) const QUEUE_PROBLEM: &str = "the triggers have stopped notifying, because the server's \
    notification queue is filling up; end the session that has run LISTEN and is frozen or in a \
    long transaction (see `wait_event` and `xact_start` in pg_stat_activity)";
const SKIPPED: &str = "a writer could not notify, because the queue was filling up or it lacks a \
    privilege; run `weft source check` if this recurs";

/// For each row of [`script::tables`]: a member that lacks the trigger, one on which it does not
/// always fire, and a version. The `tgtype` 29 is a row trigger after all three operations.
///
/// The version changes with any DDL that can change rows or hide their changes. It uses `xmin`, so
/// that DDL which is undone between two checks still counts. A partition that comes and goes leaves
/// no row, but counts in the statistics of `pg_inherits`.
const TRIGGERS: &str = "
    SELECT trigger_name::text, problem, prosrc, missing, disabled, concat(p.xmin, members, (
        SELECT array_agg(concat(a.xmin, ARRAY(
            WITH RECURSIVE types (id) AS (
                SELECT atttypid
                UNION SELECT greatest(typbasetype, typelem) FROM pg_type, types WHERE oid = id)
            SELECT e.xmin FROM pg_enum e, types WHERE enumtypid = id ORDER BY e.oid
        )) ORDER BY attnum)
        FROM pg_attribute a WHERE attrelid = root AND attnum > 0
    ), ARRAY(SELECT r.xmin FROM pg_policy r WHERE polrelid = root ORDER BY r.oid),
    CASE WHEN has_children THEN pg_stat_get_tuples_deleted('pg_inherits'::regclass) END) AS version
    FROM mapped
    LEFT JOIN pg_proc p ON proname = trigger_name AND pronamespace = to_regnamespace('weft_source'),
    LATERAL (
        SELECT min(c.oid::regclass::text) FILTER (WHERE t.oid IS NULL) AS missing,
            min(c.oid::regclass::text) FILTER (WHERE tgenabled <> 'A') AS disabled,
            bool_or(relhassubclass) AS has_children,
            array_agg(concat_ws(' ', c.oid, c.xmin, relfilenode, t.xmin,
                ARRAY(SELECT i.xmin FROM pg_inherits i WHERE inhrelid = c.oid ORDER BY inhseqno)
            ) ORDER BY c.oid) AS members
        FROM pg_class c
        LEFT JOIN pg_trigger t ON tgrelid = c.oid AND tgname = trigger_name AND tgfoid = p.oid
            AND tgtype = 29 AND tgqual IS NULL AND tgattr::text = ''
        WHERE c.oid = ANY (tree)
    ) family";

/// The queue's usage, and the state of the sequence that counts skips if every writer can use it.
const QUEUE: &str = "
    SELECT pg_notification_queue_usage(), (
        SELECT CASE WHEN has_sequence_privilege('public', oid, 'USAGE')
            AND has_function_privilege('public', 'pg_try_advisory_xact_lock_shared(int, int)', 'EXECUTE')
            AND has_schema_privilege('public', relnamespace, 'USAGE')
            THEN concat_ws(' ', oid, pg_sequence_last_value(oid)) END
        FROM pg_class WHERE relname = 'skipped' AND relnamespace = to_regnamespace('weft_source'))";

/// A transaction that has skipped a notification and is still open. A prepared one has no process.
const SKIPPING: &str = "
    SELECT coalesce('process ' || pid, 'PREPARE TRANSACTION') FROM pg_locks
    WHERE locktype = 'advisory' AND classid = $1::oid AND objid = $2::oid AND objsubid = 2
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    ORDER BY pid LIMIT 1";

/// The functions of a trigger that a hardened server may have revoked.
const REVOKED: &str = "
    SELECT oid::regprocedure::text FROM pg_proc
    WHERE proname IN ('pg_notify', 'pg_notification_queue_usage', 'set_config')
        AND NOT has_function_privilege('public', oid, 'EXECUTE')";

const UNUSED: &str = "
    SELECT proname::text, min(tgrelid)::regclass::text FROM pg_proc p JOIN pg_trigger ON tgfoid = p.oid
    WHERE pronamespace = to_regnamespace('weft_source') AND proname <> ALL ($1) GROUP BY 1 ORDER BY 1";

/// The state of a database at one check.
#[derive(Default)]
pub(super) struct Inspection {
    pub(super) problems: Vec<String>,
    /// The version of each trigger's table, by the trigger's name.
    pub(super) versions: BTreeMap<String, String>,
    /// The state of the skip counter, if all the transactions that it counts have ended.
    pub(super) skips: Option<String>,
}

pub(super) async fn inspect(
    connection: &mut PgConnection,
    triggers: &[Trigger],
    previous: Option<&Inspection>,
) -> Result<Inspection, sqlx::Error> {
    if previous.is_none() {
        // The planner overestimates recursive queries, and would compile this one for each check.
        let settings = "SET jit = off; SET search_path = pg_catalog";
        sqlx::raw_sql(settings).execute(&mut *connection).await?;
    }
    let mut inspection = Inspection::default();
    let query = format!("WITH mapped AS ({}) {TRIGGERS} ORDER BY 1", script::tables(triggers));
    for row in sqlx::query(AssertSqlSafe(query)).fetch_all(&mut *connection).await? {
        let text = |column: &str| row.try_get::<Option<String>, _>(column);
        let name: String = row.try_get("trigger_name")?;
        let Some(trigger) = triggers.iter().find(|it| it.name == name) else { continue };
        // Editors and migration tools change line ends and indentation.
        let (installed, body) =
            (text("prosrc")?.unwrap_or_default(), script::function_body(trigger));
        let is_intact = installed.split_whitespace().eq(body.split_whitespace());
        let fault = match (text("missing")?, text("disabled")?) {
            (Some(table), _) => Some(format!("the table {table} lacks the trigger {name}")),
            (_, Some(table)) => Some(format!(
                "the trigger {name} on {table} is disabled, or was enabled without ALWAYS"
            )),
            _ => (!is_intact).then(|| format!("the function of the trigger {name} was changed")),
        };
        inspection
            .problems
            .extend(text("problem")?.or_else(|| Some(format!("{}; {REINSTALL}", fault?))));
        inspection.versions.insert(name, row.try_get("version")?);
    }
    if inspection.problems.is_empty() {
        match settled_skips(connection, previous.and_then(|it| it.skips.as_ref())).await? {
            Ok(skips) => inspection.skips = Some(skips),
            Err(problem) => inspection.problems.push(problem),
        }
    }
    Ok(inspection)
}

/// Returns the state of the skip counter, or why changes have gone or may go without notifications.
async fn settled_skips(
    connection: &mut PgConnection,
    previous: Option<&String>,
) -> Result<Result<String, String>, sqlx::Error> {
    let (usage, skips): (f64, Option<String>) =
        sqlx::query_as(QUEUE).fetch_one(&mut *connection).await?;
    let Some(skips) = skips else {
        return Ok(Err(format!(
            "not every role can use the sequence weft_source.skipped and \
             pg_try_advisory_xact_lock_shared; grant the latter, or {REINSTALL}"
        )));
    };
    if usage >= QUEUE_USAGE_MAX {
        return Ok(Err(QUEUE_PROBLEM.to_owned()));
    } else if previous.is_some_and(|previous| *previous != skips) {
        return Ok(Err(SKIPPED.to_owned()));
    } else if previous.is_some() {
        // Reading `pg_locks` briefly blocks the lock manager, so it is not done routinely.
        return Ok(Ok(skips));
    }
    let query =
        sqlx::query_scalar(SKIPPING).bind(i64::from(SKIP_LOCK.0)).bind(i64::from(SKIP_LOCK.1));
    let holder: Option<String> = query.fetch_optional(connection).await?;
    Ok(holder.map_or(Ok(skips), |holder| {
        Err(format!(
            "an open transaction ({holder}) has written rows without notifying; wait for it, or end it"
        ))
    }))
}

/// Returns the risks and costs for the database's writers, and likely mistakes.
pub(super) async fn warnings(
    connection: &mut PgConnection,
    triggers: &[Trigger],
) -> Result<Vec<String>, sqlx::Error> {
    let query = sqlx::query_scalar("SELECT current_setting('max_prepared_transactions') <> '0'");
    let has_two_phase: bool = query.fetch_one(&mut *connection).await?;
    let mut warnings = Vec::from_iter(has_two_phase.then(|| TWO_PHASE_WARNING.to_owned()));

    let revoked: Vec<String> = sqlx::query_scalar(REVOKED).fetch_all(&mut *connection).await?;
    warnings.extend(revoked.iter().map(|function| {
        format!(
            "a writer that may not call {function} flushes the caches; run GRANT EXECUTE ON \
             FUNCTION {function} TO PUBLIC"
        )
    }));

    let names = Vec::from_iter(triggers.iter().map(|trigger| &*trigger.name));
    let unused: Vec<(String, String)> =
        sqlx::query_as(UNUSED).bind(names).fetch_all(&mut *connection).await?;
    warnings.extend(unused.iter().map(|(name, table)| {
        format!(
            "a trigger on {table} belongs to another configuration; if no agent has that one, run \
             DROP FUNCTION weft_source.{} CASCADE",
            identifier(name)
        )
    }));

    for trigger in triggers.iter().filter(|trigger| trigger.constants().next().is_some()) {
        let query = sqlx::query_scalar(
            "SELECT attname::text FROM pg_attribute JOIN pg_trigger ON tgrelid = attrelid \
             WHERE tgname = $1 AND attname = ANY ($2) GROUP BY 1",
        );
        let query = query.bind(&trigger.name).bind(Vec::from_iter(trigger.constants()));
        let columns: Vec<String> = query.fetch_all(&mut *connection).await?;
        warnings.extend(columns.iter().map(|column| {
            format!(
                "the template {column:?} of {} is constant text; write {{{column}}} for the \
                 column's value",
                trigger.table
            )
        }));
    }
    Ok(warnings)
}
