//! `weft get --siblings`: prints the concurrent values of a key in a causal namespace.

use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use weft::VectorClock;

use super::client::ApiResponse;
use super::exit::{self, Failure, NEGATIVE};
use super::output::{Format, printable};
use super::table::{Align, Table};
use crate::http::types::SiblingsResponse;

/// Prints a response of `GET /v1/values/siblings`. The exit code is 1 if there are no siblings.
pub(super) fn print(response: &ApiResponse, format: Format) -> Result<ExitCode, Failure> {
    let is_found = response.read::<SiblingsResponse>()?.found;
    response.print(format, |response| render(response, io::stdout().is_terminal()))?;
    Ok(if is_found { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

fn render(response: &SiblingsResponse, is_terminal: bool) -> String {
    let mut table =
        Table::new(["WRITTEN", "REGION", "CLOCK", "VALUE"].map(|title| (title, Align::Left)));
    for sibling in &response.siblings {
        table.row([
            format_time(sibling.written_at_ms),
            sibling.region.clone().unwrap_or_default(),
            without_receipts(&sibling.clock),
            sibling.value.as_ref().or(sibling.value_hex.as_ref()).cloned().unwrap_or_default(),
        ]);
    }
    let rows = if response.found { table.render() } else { String::new() };
    let (clock, writers) = (printable(&response.clock), without_receipts(&response.clock));
    // Scripts pass the last line's clock to `--after`, which needs its receipts.
    if is_terminal && writers != response.clock {
        return format!("{rows}clock: {writers}\nto replace these values, pass: --after {clock}\n");
    }
    format!("{rows}clock: {clock}\n")
}

fn without_receipts(text: &str) -> String {
    text.parse().map_or_else(|_| text.to_owned(), |clock: VectorClock| format!("{clock:#}"))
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
            render(&serde_json::from_value(response).unwrap(), true),
            "\
WRITTEN                   REGION  CLOCK  VALUE
2024-02-29T12:34:56.789Z  eu      a:1    tea\\ncake
18446744073709551615      -       b:2    ff
clock: a:1,b:2
"
        );
    }

    #[test]
    fn receipts_appear_only_in_the_text_for_after() {
        let clock = "a:1,c:0,d:0,e:0,f:0";
        let siblings = json!([{"value": "tea", "clock": clock, "written_at_ms": 0}]);
        let response = json!({"schema": 1, "found": true, "clock": clock, "siblings": siblings});
        let response = serde_json::from_value(response).unwrap();
        let [piped, shown] = [false, true].map(|is_terminal| render(&response, is_terminal));
        assert!(piped.ends_with(&format!(" a:1    tea\nclock: {clock}\n")), "{piped}");
        let expected = format!("\nclock: a:1\nto replace these values, pass: --after {clock}\n");
        assert!(shown.ends_with(&expected), "{shown}");
    }
}
