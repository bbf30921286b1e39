//! The risks and costs for a database's writers, and likely mistakes in a mapping.

use super::Mode;
use super::catalog::SETTINGS;
use super::mapping::{Mapping, Trigger};
use super::name::literal;
use super::script::TWO_PHASE_WARNING;
use super::server::Server;
use crate::follow::feed::Fault;

/// Unless the mapping `is_working`, a trigger that it does not use may be the one that was meant.
pub(super) async fn all(
    server: &mut Server,
    mapping: &Mapping,
    is_working: bool,
) -> Result<Vec<String>, Fault> {
    let Mapping { triggers, mode, .. } = mapping;
    let (is_notify, names) = (*mode == Mode::Notify, array(triggers.iter().map(|it| &*it.name)));
    let functions = match mode {
        Mode::Notify => "'pg_notify', 'pg_notification_queue_usage'",
        Mode::Log => "'pg_logical_emit_message'",
    };
    let mut query = format!(
        "{SETTINGS}
        SELECT '{TWO_PHASE_WARNING}'
        WHERE {is_notify} AND current_setting('max_prepared_transactions') <> '0';

        SELECT format('a writer that may not call %s flushes the caches; run GRANT EXECUTE ON '
            'FUNCTION %1$s TO PUBLIC', oid::regprocedure)
        FROM pg_proc WHERE proname IN ({functions}, 'set_config')
            AND NOT has_function_privilege('public', oid, 'EXECUTE');

        SELECT format('a trigger on %s belongs to another configuration or mode; if no agent has '
            'that one, and until it succeeds, run SET lock_timeout = 100; '
            'DROP FUNCTION weft_source.%I CASCADE;', min(tgrelid)::regclass, proname)
        FROM pg_proc p JOIN pg_trigger ON tgfoid = p.oid
        WHERE pronamespace = to_regnamespace('weft_source') AND proname <> ALL ({names})
            AND {is_working}
        GROUP BY proname ORDER BY proname;"
    );
    for trigger in triggers {
        let problem =
            "the template \"%s\" of %s is constant text; write {%1$s} for the column''s value";
        query += &columns(trigger, trigger.constants(), "true", problem);
    }
    let mut warnings = server.texts(&query).await?;
    warnings.extend(collations(server, mapping).await?);
    Ok(warnings)
}

/// Describes the columns in which a query can find a row by another text than the stored one.
pub(super) async fn collations(
    server: &mut Server,
    mapping: &Mapping,
) -> Result<Vec<String>, Fault> {
    const CONDITION: &str =
        "attcollation IN (SELECT oid FROM pg_collation WHERE NOT collisdeterministic)";
    const PROBLEM: &str = "the column %I of %s has a nondeterministic collation, and an entry whose \
        key or tag has another case or spelling than the row is never invalidated; map a generated \
        column that has lower(%1$I) COLLATE \"C\", and use lowercase keys";
    let queries = mapping.triggers.iter().map(|trigger| {
        columns(trigger, trigger.columns.iter().map(String::as_str), CONDITION, PROBLEM)
    });
    server.texts_if_allowed(&format!("{SETTINGS} {}", String::from_iter(queries))).await
}

/// Returns a query that formats `problem` with each column that meets `condition`, and the table.
fn columns<'a>(
    trigger: &Trigger,
    names: impl Iterator<Item = &'a str>,
    condition: &str,
    problem: &str,
) -> String {
    format!(
        "SELECT DISTINCT format('{problem}', attname, {}) FROM pg_attribute
        JOIN pg_trigger ON tgrelid = attrelid
        WHERE tgname = '{}' AND attname::text = ANY ({}) AND {condition};",
        literal(&trigger.table.to_string()),
        trigger.name,
        array(names)
    )
}

fn array<'a>(texts: impl Iterator<Item = &'a str>) -> String {
    format!("ARRAY[{}]::text[]", Vec::from_iter(texts.map(literal)).join(", "))
}
