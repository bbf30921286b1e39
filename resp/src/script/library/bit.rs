//! The `bit` library: operations on 32-bit integers, with signed results.

use mlua::{Result, Variadic};

use crate::script::native::Library;

type Operator = fn(u32, u32) -> u32;

const FOLDS: [(&str, Operator); 3] =
    [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];

/// Only the low five bits of a shift count are used.
const SHIFTS: [(&str, Operator); 5] = [
    ("lshift", u32::wrapping_shl),
    ("rshift", u32::wrapping_shr),
    ("arshift", |value, count| value.cast_signed().wrapping_shr(count).cast_unsigned()),
    ("rol", u32::rotate_left),
    ("ror", u32::rotate_right),
];

pub(super) fn install(bit: &Library<'_>) -> Result<()> {
    bit.define("tobit", |_, _, value| Ok(bits(value).cast_signed()))?;
    bit.define("bnot", |_, _, value| Ok(!bits(value).cast_signed()))?;
    bit.define("bswap", |_, _, value| Ok(bits(value).swap_bytes().cast_signed()))?;
    for (name, operator) in FOLDS {
        bit.define(name, move |_, _, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.into_iter().map(bits).fold(bits(first), operator).cast_signed())
        })?;
    }
    for (name, operator) in SHIFTS {
        bit.define(name, move |_, _, (value, count)| {
            Ok(operator(bits(value), bits(count)).cast_signed())
        })?;
    }
    bit.define("tohex", |_, _, (value, width): (f64, Option<f64>)| {
        let width = width.map_or(8, |width| bits(width).cast_signed());
        let mut digits = format!("{:08x}", bits(value));
        if width < 0 {
            digits.make_ascii_uppercase();
        }
        Ok(digits.split_off(8 - width.unsigned_abs().min(8) as usize))
    })
}

/// Rounds a number and wraps it to 32 bits.
fn bits(number: f64) -> u32 {
    number.round_ties_even() as i64 as u32
}
