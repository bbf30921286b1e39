//! The SQL that installs and removes the triggers. `docs/decisions/stores.md` has the reasons.
//!
//! The scripts contain no `%` or `:name`, which migration tools would take for parameters.

use super::mapping::Trigger;
use super::name::{dollar_quoted, identifier, literal};

/// The statement that removes the triggers of every configuration from a database.
pub const DROP_SCRIPT: &str = "\
-- Removes all of Weft's triggers from this database, with their functions.
DROP SCHEMA IF EXISTS weft_source CASCADE;
";

/// The used share of the notification queue at which the triggers stop. Above a half, PostgreSQL
/// warns every writer.
pub(super) const QUEUE_USAGE_MAX: f64 = 0.1;
/// The advisory lock that a transaction shares once it has skipped a notification: "weft" and 1.
pub(super) const SKIP_LOCK: (u32, u32) = (0x7765_6674, 1);

pub(super) const TWO_PHASE_WARNING: &str = "two-phase commit is enabled, and PREPARE TRANSACTION \
    fails after a write to a table with these triggers; map only tables that prepared transactions \
    do not write";

/// Returns the statement that checks the tables and installs their triggers.
pub(super) fn install(triggers: &[Trigger]) -> String {
    let functions = triggers.iter().map(|trigger| {
        format!(
            "  CREATE OR REPLACE FUNCTION weft_source.{}() RETURNS trigger
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS {};\n",
            trigger.name,
            dollar_quoted("function", &function_body(trigger))
        )
    });
    let (functions, tables) = (Vec::from_iter(functions).join("\n"), tables(triggers));
    let block = format!(
        "
DECLARE
  mapped record;
  member record;
BEGIN
  IF current_setting('max_prepared_transactions') <> '0' THEN
    RAISE WARNING '{TWO_PHASE_WARNING}';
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

{functions}
  FOR mapped IN{tables}
  LOOP
    IF mapped.problem IS NOT NULL THEN
      RAISE EXCEPTION USING MESSAGE = mapped.problem;
    END IF;
    FOR member IN
      SELECT oid::regclass AS name, relispartition AND oid <> mapped.root AS has_clone
      FROM pg_class WHERE oid = ANY (mapped.tree) ORDER BY has_clone
    LOOP
      IF NOT member.has_clone THEN
        EXECUTE concat('CREATE OR REPLACE TRIGGER ', mapped.trigger_name,
          ' AFTER INSERT OR UPDATE OR DELETE ON ', member.name,
          ' FOR EACH ROW EXECUTE FUNCTION weft_source.', mapped.trigger_name, '()');
      END IF;
      EXECUTE concat('ALTER TABLE ', member.name, ' ENABLE ALWAYS TRIGGER ', mapped.trigger_name);
    END LOOP;
  END LOOP;
END
"
    );
    format!(
        "-- Installs the triggers of Weft on PostgreSQL 14 or later. It is safe to run again.\nDO {};\n",
        dollar_quoted("weft", &block)
    )
}

/// Returns the source of a trigger's function. Followers compare it with the installed one, so a
/// change needs a new format version.
///
/// - `budget` is the space in the queue that this transaction may still use for this table: 1 MiB,
///   or less in a small queue. The queue's usage does not count uncommitted notifications. A row's
///   two entries take up to 88 bytes besides their payloads.
/// - A transaction that cannot notify, for any reason, takes the lock and then advances the
///   sequence. `catalog` reads them in the opposite order. If the sequence is unusable, `catalog`
///   reports that instead.
/// - After a column's type changes, the cached plan of an open session fails. `EXECUTE` has none.
pub(super) fn function_body(Trigger { name, columns, .. }: &Trigger) -> String {
    let array = |row| {
        let fields = columns.iter().map(|column| format!("{row}.{}", identifier(column)));
        format!("json_build_array({})::text", Vec::from_iter(fields).join(", "))
    };
    let (old, new, (class, object)) = (array("OLD"), array("NEW"), SKIP_LOCK);
    let uncached = literal(&format!("SELECT {}, {}", array("($1)"), array("($2)")));
    format!(
        "
  DECLARE
    budget bigint := nullif(current_setting('weft_source.{name}', true), '')::bigint;
    old_row text;
    new_row text;
  BEGIN
    IF budget <= 0 THEN
      RETURN NULL;
    END IF;
    BEGIN
      IF budget IS NOT NULL OR pg_notification_queue_usage() < {QUEUE_USAGE_MAX} THEN
        BEGIN
          old_row := {old};
          new_row := {new};
        EXCEPTION WHEN OTHERS THEN
          BEGIN
            EXECUTE {uncached}
            INTO old_row, new_row USING OLD, NEW;
          EXCEPTION WHEN OTHERS THEN NULL;
          END;
        END;
        budget := least(budget, 1048576, 8 * current_setting('max_notify_queue_pages', true)::bigint)
          - 88 - octet_length(old_row) - octet_length(new_row);
        IF budget > 0 AND greatest(octet_length(old_row), octet_length(new_row)) < 8000 THEN
          PERFORM pg_notify('{name}', CASE TG_OP WHEN 'INSERT' THEN new_row ELSE old_row END),
            pg_notify('{name}', CASE TG_OP WHEN 'DELETE' THEN old_row ELSE new_row END),
            set_config('weft_source.{name}', budget::text, true);
        ELSE
          PERFORM pg_notify('{name}', ''), set_config('weft_source.{name}', '0', true);
        END IF;
        RETURN NULL;
      END IF;
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    BEGIN
      PERFORM pg_try_advisory_xact_lock_shared({class}, {object}), nextval('weft_source.skipped');
    EXCEPTION WHEN OTHERS THEN NULL;
    END;
    RETURN NULL;
  END
  "
    )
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
          'map the tables that store its rows')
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
