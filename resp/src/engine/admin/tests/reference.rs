//! Checks the command reference against the command tables.

use std::collections::BTreeSet;

use crate::engine::admin::all_specs;
use crate::engine::testing::Fleet;

const REFERENCE: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/redis-commands.md"));

/// Returns the code spans in one column of a section's table, with `CLIENT ID` as `client|id`.
fn listed(heading: &str, column: usize) -> BTreeSet<String> {
    let section = REFERENCE.split("\n## ").find(|section| section.starts_with(heading));
    let rows = section.expect("the section exists").lines().filter(|line| line.starts_with('|'));
    let cells = rows.filter_map(|row| row.split('|').nth(column));
    let spans = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    spans.map(|span| span.to_lowercase().replace(' ', "|")).collect()
}

#[test]
fn reference_lists_exactly_the_supported_commands() {
    let supported: BTreeSet<_> = all_specs().map(|spec| spec.name.to_owned()).collect();
    assert_eq!(supported.len(), all_specs().count(), "a name is in the tables twice");
    let documented = listed("Supported commands", 2);
    let mut wrong: Vec<_> = supported.symmetric_difference(&documented).cloned().collect();
    wrong.extend(listed("Unsupported commands", 2).intersection(&supported).cloned());
    assert!(wrong.is_empty(), "update docs/reference/redis-commands.md for {wrong:?}");
}

#[test]
fn reference_lists_every_parameter_and_weft_field() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    let parameters = listed("CONFIG parameters", 1);
    let names: Vec<_> = parameters.iter().map(String::as_str).collect();
    for pattern in ["*", &names.join(" ")] {
        fleet.check(
            client,
            &[(&format!("CONFIG GET {pattern}"), &format!("*{} ", 2 * names.len()))],
        );
    }
    let (info, documented) = (fleet.run(client, "INFO"), listed("INFO fields", 1));
    let fields = info.split(' ').filter_map(|field| Some(field.split_once(':')?.0));
    let own: BTreeSet<_> = fields.filter(|name| name.starts_with("weft_")).collect();
    assert!(own.iter().eq(documented.iter().filter(|name| name.starts_with("weft_"))), "{own:?}");
}
