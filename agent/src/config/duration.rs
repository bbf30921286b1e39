//! Duration parser. Accepts `500ms`, `5s`, `2m`, `3h`, `1d`, or a plain number of seconds.

use std::time::Duration;

/// A year: longer than any wait that is meant.
const SECONDS_MAX: f64 = 365.0 * 24.0 * 3600.0;

pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let units = [("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86_400.0)];
    let (number, factor) = units
        .iter()
        .find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, *factor)))
        .unwrap_or((text, 1.0));
    match number.parse::<f64>().map(|number| number * factor) {
        Ok(seconds) if (0.0..=SECONDS_MAX).contains(&seconds) => {
            Ok(Duration::from_secs_f64(seconds))
        }
        _ => Err("expected a duration such as 500ms, 5s, 2m, 3h or 1d, up to 365d".to_owned()),
    }
}

/// How long to wait, which is not no time at all.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match parse(text)? {
        Duration::ZERO => Err("the duration must be greater than zero".to_owned()),
        timeout => Ok(timeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        assert_eq!(parse("5"), Ok(Duration::from_secs(5)));
        assert_eq!(parse("0.5s"), Ok(Duration::from_millis(500)));
        assert_eq!(parse("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(parse("1d"), Ok(Duration::from_secs(86_400)));
        assert!(parse_timeout("0s").is_err() && parse_timeout("1ms").is_ok());
        for bad in ["", "s", "-1", "nan", "inf", "5 years", "1e99"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
