//! Compact figures for table cells. None contains a space, so each is one field to `awk`.

/// Formats a count or rate with three significant digits, as in `987`, `12.3k` or `1.20M`.
pub(in crate::cli) fn count(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        _ if value < 9.95 && value.fract() != 0.0 => format!("{value:.1}"),
        _ => scaled(value, 1000.0, &["", "k", "M", "G", "T", "P", "E"]),
    }
}

pub(super) fn bytes(value: f64) -> String {
    scaled(value, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"])
}

/// Formats a latency or staleness bound that is given in microseconds.
pub(super) fn micros(us: f64) -> String {
    if us < 1e8 { scaled(us, 1000.0, &["us", "ms", "s"]) } else { age(us / 1000.0) }
}

pub(super) fn millis(ms: f64) -> String {
    if ms < 999.5 { format!("{ms:.0}ms") } else { micros(ms * 1000.0) }
}

/// Formats an age that is given in milliseconds, rounded down to its largest unit.
pub(in crate::cli) fn age(ms: f64) -> String {
    let seconds = ms / 1000.0;
    let units = [(86_400.0, "d"), (3600.0, "h"), (60.0, "m")];
    // A unit is used from two upwards, because `1h` would hide a factor of two.
    let (scale, unit) =
        units.into_iter().find(|unit| seconds >= 2.0 * unit.0).unwrap_or((1.0, "s"));
    format!("{}{unit}", (seconds / scale).floor())
}

pub(super) fn percent(ratio: f64) -> String {
    format!("{:.1}%", ratio * 100.0)
}

fn scaled(mut value: f64, base: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        value /= base;
        unit += 1;
    }
    let decimals = match value {
        _ if unit == 0 => 0,
        ..9.995 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    format!("{value:.decimals$}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_keep_three_digits_across_unit_boundaries() {
        let counts = [0.0, 0.4, 7.0, 999.4, 999.6, 12_345.0, 99_990.0, u64::MAX as f64].map(count);
        assert_eq!(counts, ["0", "0.4", "7", "999", "1.00k", "12.3k", "100k", "18.4E"]);
        assert_eq!([412.0, 1250.1, 2.5e6, 3e8].map(micros), ["412us", "1.25ms", "2.50s", "5m"]);
        assert_eq!([0.0, 999.0, 1500.0].map(millis), ["0ms", "999ms", "1.50s"]);
        assert_eq!([999.0, 119e3, 120e3, 72e5, 1728e5].map(age), ["0s", "119s", "2m", "2h", "2d"]);
        assert_eq!([512.0, 1536.0, 268_435_456.0].map(bytes), ["512B", "1.50KiB", "256MiB"]);
    }
}
