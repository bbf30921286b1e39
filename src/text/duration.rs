//! Durations as people write them: `500ms`, `1.5s`, `5min`, `1h30m`, or a number of seconds.

use std::fmt::Write as _;
use std::time::Duration;

use super::trim;

const SECOND: u64 = 1_000_000_000;
/// Each unit in nanoseconds, largest first, with its names. [`format()`] uses the first name.
const UNITS: [(u64, &[&str]); 7] = [
    (86_400 * SECOND, &["d", "day", "days"]),
    (3_600 * SECOND, &["h", "hr", "hrs", "hour", "hours"]),
    (60 * SECOND, &["m", "min", "mins", "minute", "minutes"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (1_000_000, &["ms", "msec", "millisecond", "milliseconds"]),
    (1_000, &["us", "µs", "μs"]),
    (1, &["ns"]),
];
/// Accepted, but not used for output, where days are easier to compare.
const WEEK: (u64, &[&str]) = (7 * 86_400 * SECOND, &["w", "week", "weeks"]);

/// Parses a duration of at most `max`.
///
/// # Errors
///
/// Returns a message that gives the syntax or the limit, and does not repeat the input.
pub fn parse(text: &str, max: Duration) -> Result<Duration, String> {
    let limit = format(max);
    let nanos = nanoseconds(trim(text)).ok_or_else(|| {
        format!("expected a duration such as 500ms, 5s, 2m, 1h30m or 1d, up to {limit}")
    })?;
    // The cast saturates at 584 years, which is above every limit.
    let duration = Duration::from_nanos(nanos.round() as u64);
    if duration > max {
        return Err(format!("the duration exceeds the limit of {limit}"));
    }
    Ok(duration)
}

/// Formats a duration exactly, in a form that [`parse`] accepts, such as `1h30m`.
#[must_use]
pub fn format(duration: Duration) -> String {
    let mut rest = duration.as_nanos();
    let mut text = String::new();
    for (unit, names) in UNITS {
        let count = rest / u128::from(unit);
        rest %= u128::from(unit);
        if count > 0 {
            write!(text, "{count}{}", names[0]).expect("invariant: a String accepts all writes");
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

fn nanoseconds(text: &str) -> Option<f64> {
    let number = |text: &str| text.parse().ok().filter(|n: &f64| n.is_finite() && *n >= 0.0);
    if let Some(seconds) = number(text) {
        return Some(seconds * SECOND as f64);
    }
    let (mut rest, mut total) = (text, 0.0);
    loop {
        // No unit starts with `e`, so it belongs to an exponent.
        let unit_start = rest.find(|c: char| c.is_alphabetic() && !matches!(c, 'e' | 'E'))?;
        let (count, tail) = rest.split_at(unit_start);
        let (name, tail) =
            tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        // `M` means months in some programs and minutes in others.
        let name = Some(name).filter(|name| *name != "M")?.to_ascii_lowercase();
        let (unit, _) =
            UNITS.into_iter().chain([WEEK]).find(|(_, names)| names.contains(&&*name))?;
        total += number(count.trim())? * unit as f64;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}
