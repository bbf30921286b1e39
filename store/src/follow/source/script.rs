//! The SQL that installs and removes the triggers. `docs/decisions/stores.md` has the reasons.
//!
//! The scripts contain no `%` or `:name`, which migration tools would take for parameters.

use super::mapping::{Mapping, Trigger};
use super::name::{dollar_quoted, literal};
use super::{Mode, function};

pub(super) const TWO_PHASE_WARNING: &str = "two-phase commit is enabled, and PREPARE TRANSACTION \
    fails after a write to a table with these triggers; use mode = \"log\", or map only tables that \
    prepared transactions do not write";

/// The condition on `pg_trigger` for a row trigger after every `INSERT`, `UPDATE` and `DELETE`.
pub(super) const FIRES_FOR_ALL_ROWS: &str = "tgtype = 29 AND tgqual IS NULL AND tgattr::text = ''";

/// Returns the statement that checks the tables and installs the triggers that they lack.
pub(super) fn install(Mapping { triggers, mode, .. }: &Mapping) -> String {
    let (preparation, settings) = match mode {
        Mode::Notify => (
            format!(
                "IF current_setting('max_prepared_transactions') <> '0' THEN
    RAISE WARNING '{TWO_PHASE_WARNING}';"
            ),
            " SET search_path = pg_catalog, pg_temp",
        ),
        // Decoding needs a publication. One without tables cannot make a write fail.
        Mode::Log => (
            "IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'weft_source') THEN
    CREATE PUBLICATION weft_source;"
                .to_owned(),
            "",
        ),
    };
    let functions = triggers.iter().map(|trigger| {
        let body = dollar_quoted("function", &function::body(trigger, *mode));
        format!("('{}', {body})", trigger.name)
    });
    let (functions, tables) = (Vec::from_iter(functions).join(",\n    "), tables(triggers));
    let before = format!(
        "
  SELECT array_agg(trigger_name), array_agg(root), array_agg(tree::text), min(problem)
  INTO names, roots, trees, failure FROM ({tables}
  ) mapped;
  IF failure IS NOT NULL THEN
    RAISE EXCEPTION USING MESSAGE = failure;
  END IF;
  {preparation}
  END IF;
  IF to_regnamespace('weft_source') IS NULL THEN
    CREATE SCHEMA weft_source;
  ELSIF NOT has_schema_privilege('weft_source', 'CREATE') THEN
    RAISE EXCEPTION USING MESSAGE = concat('another role owns the schema weft_source; as that role, ',
      'run GRANT CREATE ON SCHEMA weft_source TO ', quote_ident(current_user));
  END IF;
  IF to_regclass('weft_source.skipped') IS NULL THEN
    CREATE SEQUENCE weft_source.skipped;
  END IF;
  GRANT USAGE ON SCHEMA weft_source TO PUBLIC;
  GRANT USAGE, SELECT ON SEQUENCE weft_source.skipped TO PUBLIC;

  FOR step IN SELECT * FROM (VALUES
    {functions}) functions (name, body)
    WHERE NOT EXISTS (SELECT FROM pg_proc
      WHERE oid = to_regproc(concat('weft_source.', name)) AND prosrc = body)
  LOOP
    EXECUTE concat('CREATE OR REPLACE FUNCTION weft_source.', step.name,
      '() RETURNS trigger LANGUAGE plpgsql{settings} AS ', quote_literal(step.body));
  END LOOP;
"
    );
    // A partition gets a clone of its parent's trigger.
    let work = format!(
        "
      SELECT name::text, c.oid, c.oid <> root, concat(
        CASE WHEN c.oid = root OR NOT relispartition THEN concat('CREATE OR REPLACE TRIGGER ', name,
          ' AFTER INSERT OR UPDATE OR DELETE ON ', c.oid::regclass,
          ' FOR EACH ROW EXECUTE FUNCTION weft_source.', name, '(); ') END,
        'ALTER TABLE ', c.oid::regclass, ' ENABLE ALWAYS TRIGGER ', name)
      FROM unnest(names, roots, trees) mapped (name, root, tree)
      JOIN pg_class c ON c.oid = ANY (tree::oid[])
      WHERE cardinality(tree::oid[]) > (SELECT count(*) FROM pg_trigger
        WHERE tgrelid = ANY (tree::oid[]) AND tgname = name AND tgenabled = 'A'
          AND tgfoid = to_regproc(concat('weft_source.', name)) AND {FIRES_FOR_ALL_ROWS})"
    );
    Script {
        title: "Installs the triggers of Weft on PostgreSQL 14 or later. It is safe to run again.",
        variables: "\n  names name[];\n  roots oid[];\n  trees text[];\n  failure text;",
        before: &before,
        work: &work,
        lock_mode: "SHARE ROW EXCLUSIVE",
        after: "",
    }
    .render()
}

/// Returns the statement that removes the triggers of every configuration from a database.
#[must_use]
pub fn drop_script() -> String {
    Script {
        title: "Removes all of Weft's triggers from this database, with their functions.",
        variables: "",
        before: "",
        work: "
      SELECT proname::text, tgrelid, tgparentid <> 0,
        CASE WHEN row_number() OVER (PARTITION BY tgfoid) = 1
          THEN concat('DROP FUNCTION ', tgfoid::regprocedure, ' CASCADE') END
      FROM pg_proc p JOIN pg_trigger ON tgfoid = p.oid
      WHERE pronamespace = to_regnamespace('weft_source')",
        lock_mode: "ACCESS EXCLUSIVE",
        after: "
  DROP SCHEMA IF EXISTS weft_source CASCADE;
  IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'weft_source') THEN
    BEGIN
      DROP PUBLICATION weft_source;
    EXCEPTION WHEN insufficient_privilege THEN
      RAISE NOTICE 'another role owns the empty publication weft_source; drop it as that role';
    END;
  END IF;",
    }
    .render()
}

/// A statement that changes tables without making another session's statement fail.
struct Script<'a> {
    title: &'a str,
    variables: &'a str,
    before: &'a str,
    /// A query for a trigger, a table to lock, whether it has a parent, and the SQL to run.
    work: &'a str,
    lock_mode: &'a str,
    after: &'a str,
}

impl Script<'_> {
    /// - Writers that use two tables in either order seldom leave both free, so the script commits
    ///   after each table if it can. `COMMIT` always fails in an exception block, but with another
    ///   message if it would fail outside too, as it does under `EXECUTE`.
    /// - The first, weak lock blocks no reader or writer, and waits long enough for PostgreSQL to
    ///   cancel an autovacuum.
    /// - A session looks for a deadlock once, after `deadlock_timeout`, and aborts itself if there is
    ///   one. An attempt is shorter than that, and does not start if a session is about to look.
    /// - A migration that already blocks other sessions may be what the lock's holder is waiting for,
    ///   so it soon gives up.
    /// - The owner of the schema may drop a trigger from a table that it may not lock.
    fn render(&self) -> String {
        let Self { title, variables, before, work, lock_mode, after } = self;
        let block = format!(
            "
DECLARE{variables}
  step record;
  member regclass;
  refusal text;
  remedy text;
  can_commit boolean;
  attempt integer;
  deadline timestamptz;
  own_timeout text := current_setting('lock_timeout');
  deadlock interval := current_setting('deadlock_timeout');
  started timestamptz := clock_timestamp();
  is_blocking boolean;
  sees_locks boolean := has_table_privilege('pg_locks', 'SELECT')
    AND has_function_privilege('pg_lock_status()', 'EXECUTE')
    AND has_function_privilege('pg_blocking_pids(int)', 'EXECUTE');
BEGIN{before}
  BEGIN
    EXECUTE 'DO ''BEGIN COMMIT; END''';
  EXCEPTION WHEN invalid_transaction_termination THEN refusal := SQLERRM;
  END;
  BEGIN
    COMMIT;
  EXCEPTION WHEN invalid_transaction_termination THEN can_commit := SQLERRM <> refusal;
  END;
  remedy := CASE WHEN can_commit THEN 'end its long transactions (see xact_start in pg_stat_activity)'
    ELSE 'run this script outside a transaction, where it locks one table at a time' END;
  FOR step IN
    SELECT array_agg(relation::regclass ORDER BY name, is_child) AS members,
      string_agg(command, '; ' ORDER BY name, is_child) AS commands
    FROM ({work}
    ) work (name, relation, is_child, command)
    GROUP BY CASE WHEN can_commit THEN name END
  LOOP
    attempt := 0;
    LOOP
      attempt := attempt + 1;
      BEGIN
        deadline := clock_timestamp() + deadlock + interval '1 s';
        FOR pass IN 1..2 LOOP
          FOREACH member IN ARRAY step.members LOOP
            PERFORM set_config('lock_timeout',
              greatest(1, extract(epoch FROM deadline - clock_timestamp()) * 1000)::int::text, true);
            BEGIN
              EXECUTE concat('LOCK TABLE ONLY ', member, ' IN ',
                CASE pass WHEN 1 THEN 'SHARE UPDATE EXCLUSIVE' ELSE '{lock_mode}' END, ' MODE');
            EXCEPTION WHEN insufficient_privilege THEN NULL;
            END;
          END LOOP;
          EXIT WHEN pass = 2;
          -- Each attempt blocks the tables for 100 ms, or for up to 500 ms after many failures.
          deadline := clock_timestamp() + least(interval '10 ms' * greatest(10, attempt - 10),
            interval '500 ms', deadlock / 2, nullif(own_timeout, '0')::interval / 2);
          CONTINUE WHEN NOT sees_locks;
          IF EXISTS (SELECT FROM pg_locks WHERE waitstart + deadlock
            BETWEEN clock_timestamp() - deadlock / 10 AND deadline + deadlock / 10)
          THEN
            RAISE lock_not_available;
          END IF;
        END LOOP;
        EXECUTE step.commands;
        EXIT;
      EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        is_blocking := NOT can_commit;
        IF is_blocking AND sees_locks THEN
          is_blocking := EXISTS (SELECT FROM pg_locks
            WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
        END IF;
        IF clock_timestamp() - started > (CASE WHEN is_blocking
          THEN coalesce(nullif(own_timeout, '0'), '3 s') ELSE '10 min' END)::interval
        THEN
          RAISE EXCEPTION USING MESSAGE = concat('cannot lock ', member, '; ', remedy);
        ELSIF attempt = 20 THEN
          RAISE NOTICE USING MESSAGE = concat('waiting to lock ', member, '; if this lasts, ', remedy);
        END IF;
      END;
      PERFORM pg_sleep(least(attempt * 0.02, CASE WHEN can_commit THEN 2 ELSE 0.5 END)
        * (0.5 + random()));
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);
    IF can_commit THEN
      COMMIT;
    END IF;
  END LOOP;{after}
END
"
        );
        format!("-- {title}\nDO {};\n", dollar_quoted("weft", &block))
    }
}

/// Returns a query with a row for each trigger: its `trigger_name`, the `root` table, the `tree` of
/// that table and its descendants, and the `problem` that makes it unusable, if there is one.
///
/// It reads only catalogs, so it needs no privilege and waits for no lock on a table.
pub(super) fn tables(triggers: &[Trigger]) -> String {
    let rows = triggers.iter().map(|Trigger { name, table, columns, .. }| {
        let columns = Vec::from_iter(columns.iter().map(|it| literal(it))).join(", ");
        let [schema, table] = [&table.schema, &table.name].map(|it| literal(it));
        format!("('{name}'::name, {schema}::name, {table}::name, ARRAY[{columns}]::name[])")
    });
    let rows = Vec::from_iter(rows).join(",\n      ");
    format!(
        "
    SELECT trigger_name, c.oid AS root, tree, CASE
      WHEN c.oid IS NULL THEN concat('the table ', title,
        ' does not exist; create it, or correct its schema and name, which are case-sensitive')
      WHEN EXISTS (SELECT FROM pg_class WHERE oid = ANY (tree) AND relkind NOT IN ('r', 'p'))
        THEN concat(title, ' is a view, or has rows that change without a trigger; ',
          'map the tables that store its rows, or for a materialized view a table that each ',
          'transaction with a REFRESH also writes')
      ELSE (
        SELECT concat('the column ', quote_ident(wanted), ' of ', title, CASE
          WHEN attname IS NULL
            THEN ' does not exist; correct the template, whose names are case-sensitive'
          WHEN attgenerated = 'v' THEN ' is virtual; use a stored column'
          ELSE concat(' has the unsupported type ', format_type(atttypid, atttypmod),
            '; use an integer, text, varchar, uuid, enum, date or boolean column, or a constant tag')
          END)
        FROM unnest(column_names) wanted
        LEFT JOIN pg_attribute ON attrelid = c.oid AND attname = wanted AND attnum > 0
        WHERE attgenerated = 'v' OR NOT EXISTS (
          WITH RECURSIVE bases (id) AS (
            SELECT atttypid UNION SELECT typbasetype FROM pg_type, bases WHERE oid = id)
          SELECT FROM pg_type, bases WHERE oid = id AND (typtype = 'e'
            OR oid = ANY ('{{int2,int4,int8,text,varchar,uuid,date,bool}}'::regtype[])))
        ORDER BY wanted LIMIT 1)
      END AS problem
    FROM (VALUES
      {rows}
    ) m (trigger_name, schema_name, table_name, column_names)
    LEFT JOIN pg_namespace n ON nspname = schema_name
    LEFT JOIN pg_class c ON relnamespace = n.oid AND relname = table_name,
    LATERAL (
      WITH RECURSIVE members (id) AS (
        SELECT c.oid UNION SELECT inhrelid FROM pg_inherits, members WHERE inhparent = id)
      SELECT array_agg(id) AS tree,
        concat(quote_ident(schema_name), '.', quote_ident(table_name)) AS title
      FROM members
    ) family"
    )
}
