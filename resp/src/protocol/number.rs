//! Numbers as Redis reads and prints them.

/// Significant digits of a printed score: enough for every `f64` to survive a round trip.
const SCORE_DIGITS: i32 = 17;

/// Parses an integer in canonical form: no plus sign, leading zero, negative zero or space.
#[inline]
pub(crate) fn parse_i64(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] => return Some(0),
        [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |value, &byte| {
        let digit = byte.is_ascii_digit().then(|| i64::from(byte - b'0'))?;
        value.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// Parses a decimal number or an infinity. Rejects NaN, and numbers that overflow or that underflow
/// to zero.
pub(crate) fn parse_f64(text: &[u8]) -> Option<f64> {
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_out_of_range =
        (value.is_infinite() || value == 0.0) && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
    (!value.is_nan() && !is_out_of_range).then_some(value)
}

/// Formats a score as Redis 7.0 does, which is C's `%.17g`.
pub(crate) fn format_f64(value: f64) -> String {
    if value.is_nan() {
        return "nan".to_owned();
    }
    // Most scores are integers, such as timestamps. Those below 10^15 are exact.
    if value.is_infinite() || (value.fract() == 0.0 && value.abs() < 1e15) {
        return value.to_string();
    }
    let scientific = format!("{value:.*e}", SCORE_DIGITS as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("`e` prints an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..SCORE_DIGITS).contains(&exponent) {
        let decimals = (SCORE_DIGITS - 1 - exponent).unsigned_abs() as usize;
        trim_fraction(&format!("{value:.decimals$}")).to_owned()
    } else {
        format!("{}e{exponent:+03}", trim_fraction(mantissa))
    }
}

fn trim_fraction(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}
