//! The functions of the triggers. Whatever happens in one, the write succeeds.

use super::Mode;
use super::mapping::Trigger;
use super::name::{identifier, literal};

/// The used share of the notification queue at which the triggers stop. Above a half, PostgreSQL
/// warns every writer.
pub(super) const QUEUE_USAGE_MAX: f64 = 0.1;
/// The advisory lock that a transaction shares once it has skipped a change: "weft" and 1.
pub(super) const SKIP_LOCK: (u32, u32) = (0x7765_6674, 1);

/// Returns the source of a trigger's function. Followers compare it with the installed one, so a
/// change needs a new format version.
pub(super) fn body(trigger: &Trigger, mode: Mode) -> String {
    match mode {
        Mode::Notify => notifying(trigger),
        Mode::Log => logging(trigger),
    }
}

/// - `budget` is the space in the queue that this transaction may still use for this table: 1 MiB,
///   or less in a small queue. The queue's usage does not count uncommitted notifications. A row's
///   two entries take up to 88 bytes besides their payloads.
/// - A transaction that cannot notify, for any reason, takes the lock and then advances the
///   sequence. `catalog` reads them in the opposite order. If the sequence is unusable, `catalog`
///   reports that instead.
/// - After a column's type changes, the cached plan of an open session fails. `EXECUTE` has none.
fn notifying(Trigger { name, columns, .. }: &Trigger) -> String {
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

/// Like [`notifying`], but with fewer expressions, each of which is prepared for every transaction.
///
/// - The message is written outside the exception block, where each row would take a transaction
///   ID. A call with NULL, which writes nothing, first proves that the writer has the privilege.
/// - A `SET search_path` clause is slow, so functions and types are qualified instead. Each operator
///   has an exact match in `pg_catalog`.
/// - PostgreSQL does not convert a message to the reader's encoding.
fn logging(Trigger { name, columns, .. }: &Trigger) -> String {
    let payload = |operation, rows: [&str; 2]| {
        let fields =
            rows.map(|row| columns.iter().map(move |it| format!(", {row}.{}", identifier(it))));
        format!(
            "pg_catalog.convert_to(pg_catalog.json_build_array({operation}{})::pg_catalog.text, 'UTF8')",
            String::from_iter(fields.into_iter().flatten())
        )
    };
    let (cached, (class, object)) = (payload("TG_OP", ["OLD", "NEW"]), SKIP_LOCK);
    let uncached = literal(&format!("SELECT {}", payload("$3", ["($1)", "($2)"])));
    let spend = format!(
        "pg_catalog.set_config('weft_source.{name}', coalesce(pg_catalog.pg_logical_emit_message(
        true, '', nothing)::pg_catalog.text, (coalesce(budget, 1048576) - 88
        - pg_catalog.octet_length(payload))::pg_catalog.text, '0'), true)"
    );
    format!(
        "
  DECLARE
    budget bigint := nullif(pg_catalog.current_setting('weft_source.{name}', true), '');
    payload pg_catalog.bytea;
    nothing pg_catalog.bytea;
    written pg_catalog.pg_lsn;
  BEGIN
    IF budget <= 0 THEN
      RETURN NULL;
    END IF;
    BEGIN
      payload := {cached};
      budget := {spend};
    EXCEPTION WHEN OTHERS THEN
      BEGIN
        EXECUTE {uncached}
        INTO payload USING OLD, NEW, TG_OP;
      EXCEPTION WHEN OTHERS THEN NULL;
      END;
      BEGIN
        budget := {spend};
      EXCEPTION WHEN OTHERS THEN
        BEGIN
          PERFORM pg_catalog.pg_try_advisory_xact_lock_shared({class}, {object}),
            pg_catalog.nextval('weft_source.skipped');
        EXCEPTION WHEN OTHERS THEN NULL;
        END;
        RETURN NULL;
      END;
    END;
    written := pg_catalog.pg_logical_emit_message(true, '{name}',
      CASE WHEN budget > 0 THEN payload ELSE '' END);
    RETURN NULL;
  END
  "
    )
}
