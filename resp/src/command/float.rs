//! Addition for `INCRBYFLOAT` and `HINCRBYFLOAT`.
//!
//! Redis adds in C's `long double` and prints 17 decimal places, so that 0.1 + 0.2 gives 0.3. Rust
//! has no such type. Decimal fixed-point arithmetic gives the same results, without the
//! platform-dependent rounding error that Redis shows in the last places of larger numbers.

use super::error::Error;
use crate::protocol::parse_f64;

const DECIMAL_PLACES: usize = 17;
/// The fixed-point representation of 1. An `i128` then holds magnitudes up to 1.7e21.
const ONE: u128 = 10u128.pow(DECIMAL_PLACES as u32);

/// Adds two numbers and formats the sum without an exponent or trailing zeros.
pub(crate) fn add_floats(current: &[u8], increment: &[u8]) -> Result<String, Error> {
    let parse = |text| parse_f64(text).ok_or(Error::NOT_FLOAT);
    let approximate = parse(current)? + parse(increment)?;
    if !approximate.is_finite() {
        return Err(Error::new("ERR increment would produce NaN or Infinity"));
    }
    let exact = parse_fixed(current).zip(parse_fixed(increment));
    let exact = exact.and_then(|(current, increment)| current.checked_add(increment));
    Ok(exact.map_or_else(|| approximate.to_string(), format_fixed))
}

/// Converts a decimal number to fixed point, rounding to nearest. Returns `None` on overflow.
fn parse_fixed(text: &[u8]) -> Option<i128> {
    let text = str::from_utf8(text).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent: i16 = exponent.parse().ok()?;
    let mantissa = mantissa.trim_start_matches(['+', '-']);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let kept = (whole.len() + DECIMAL_PLACES).checked_add_signed(exponent.into());
    let Some(kept) = kept else { return Some(0) };
    let mut digits = whole.chars().chain(fraction.chars()).chain(std::iter::repeat('0'));
    let mut magnitude = 0i128;
    for digit in digits.by_ref().take(kept) {
        magnitude = magnitude.checked_mul(10)?.checked_add(digit.to_digit(10)?.into())?;
    }
    magnitude = magnitude.checked_add((digits.next()?.to_digit(10)? >= 5).into())?;
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

fn format_fixed(number: i128) -> String {
    let sign = if number < 0 { "-" } else { "" };
    let (whole, fraction) = (number.unsigned_abs() / ONE, number.unsigned_abs() % ONE);
    let text = format!("{sign}{whole}.{fraction:0DECIMAL_PLACES$}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::add_floats;

    #[test]
    fn sums_are_decimal() {
        for (current, increment, sum) in [
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0E+2", "5200"),
            ("1", "-1", "0"),
            ("-.5", "+.25", "-0.25"),
            ("9007199254740993", "0.5", "9007199254740993.5"),
            ("0", "6e-18", "0.00000000000000001"),
            ("0", "-1e-30", "0"),
            ("1e21", "1e21", "2000000000000000000000"),
            ("1e25", "1", "10000000000000000000000000"),
        ] {
            let actual = add_floats(current.as_bytes(), increment.as_bytes()).ok();
            assert_eq!(actual.as_deref(), Some(sum), "{current} + {increment}");
        }
    }

    #[test]
    fn operands_and_sum_must_be_finite() {
        for (current, increment) in [("x", "1"), ("1", ""), ("1", "inf"), ("1e308", "1e308")] {
            assert!(add_floats(current.as_bytes(), increment.as_bytes()).is_err());
        }
    }
}
