//! `weft get --siblings`: prints the concurrent values of a key in a causal namespace.

use std::process::ExitCode;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::client::ApiResponse;
use super::exit::{self, Failure, NEGATIVE};
use super::output::{Format, printable};
use super::table::{Align, Table};
use crate::http::types::SiblingsResponse;

/// Prints a response of `GET /v1/values/siblings`. The exit code is 1 if there are no siblings.
pub(super) fn print(response: &ApiResponse, format: Format) -> Result<ExitCode, Failure> {
    let is_found = response.read::<SiblingsResponse>()?.found;
    response.print(format, render)?;
    Ok(if is_found { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

fn render(response: &SiblingsResponse) -> String {
    let mut table =
        Table::new(["WRITTEN", "REGION", "CLOCK", "VALUE"].map(|title| (title, Align::Left)));
    for sibling in &response.siblings {
        table.row([
            format_time(sibling.written_at_ms),
            sibling.region.clone().unwrap_or_default(),
            sibling.clock.clone(),
            sibling.value.as_ref().or(sibling.value_hex.as_ref()).cloned().unwrap_or_default(),
        ]);
    }
    let rows = if response.found { table.render() } else { String::new() };
    format!("{rows}clock: {}\n", printable(&response.clock))
}

/// Formats a Unix time in UTC, or as a plain number if RFC 3339 cannot express it.
fn format_time(millis: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000);
    time.ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| millis.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn table_has_one_line_per_sibling_and_ends_with_the_clock() {
        let siblings = json!([
            {"value": "tea\ncake", "clock": "a:1", "written_at_ms": 1_709_210_096_789_u64, "region": "eu"},
            {"value_hex": "ff", "clock": "b:2", "written_at_ms": u64::MAX},
        ]);
        let response =
            json!({"schema": 1, "found": true, "clock": "a:1,b:2", "siblings": siblings});
        assert_eq!(
            render(&serde_json::from_value(response).unwrap()),
            "\
WRITTEN                   REGION  CLOCK  VALUE
2024-02-29T12:34:56.789Z  eu      a:1    tea\\ncake
18446744073709551615      -       b:2    ff
clock: a:1,b:2
"
        );
    }
}
