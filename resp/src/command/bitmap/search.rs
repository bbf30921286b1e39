//! `GETBIT`, `BITCOUNT` and `BITPOS`.

use std::ops::Range;

use super::bits::{get_bit, parse_offset};
use crate::command::args::{integer, is, string_range};
use crate::command::context::Context;
use crate::command::error::Error;

pub(super) fn getbit(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = parse_offset(args[2], 1)?;
    cx.reply.integer(get_bit(cx.keys.string(args[1])?.unwrap_or_default(), offset));
    Ok(())
}

pub(super) fn bitcount(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let Some(value) = cx.keys.string(args[1])? else {
        cx.reply.integer(0);
        return Ok(());
    };
    let range = match args[2..] {
        [] => 0..value.len() * 8,
        [start, end] | [start, end, _] => match (integer(start)?, integer(end)?) {
            (start, end) if start < 0 && start > end => 0..0,
            (start, end) => bit_range(value, start, end, unit_bits(args.get(4))?),
        },
        _ => return Err(Error::SYNTAX),
    };
    let count: u32 = masked_bytes(value, range, true).map(|(_, byte)| byte.count_ones()).sum();
    cx.reply.integer(count);
    Ok(())
}

pub(super) fn bitpos(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let bit = match integer(args[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(Error::fixed("ERR The bit argument must be 1 or 0.")),
    };
    let Some(value) = cx.keys.string(args[1])? else {
        cx.reply.integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    if args.len() > 6 {
        return Err(Error::SYNTAX);
    }
    let start = args.get(3).map_or(Ok(0), |start| integer(start))?;
    let unit_bits = unit_bits(args.get(5))?;
    let end = args.get(4).map(|end| integer(end)).transpose()?;
    let range = bit_range(value, start, end.unwrap_or(-1), unit_bits);
    match masked_bytes(value, range.clone(), bit).find(|&(_, byte)| byte != 0) {
        Some((offset, byte)) => cx.reply.integer(offset + byte.leading_zeros() as usize),
        // Without an explicit end, the string counts as padded with zeros.
        None if !bit && end.is_none() && !range.is_empty() => cx.reply.integer(range.end),
        None => cx.reply.integer(-1),
    }
    Ok(())
}

fn unit_bits(unit: Option<&&[u8]>) -> Result<usize, Error> {
    match unit {
        Some(unit) if is(unit, "bit") => Ok(1),
        Some(unit) if !is(unit, "byte") => Err(Error::SYNTAX),
        _ => Ok(8),
    }
}

fn bit_range(value: &[u8], start: i64, end: i64, unit_bits: usize) -> Range<usize> {
    let units = string_range(start, end, value.len() * 8 / unit_bits);
    units.start * unit_bits..units.end * unit_bits
}

/// Yields each byte that overlaps `range` with its bit offset. A yielded bit is set if it lies in
/// the range and equals `bit`.
fn masked_bytes(value: &[u8], range: Range<usize>, bit: bool) -> impl Iterator<Item = (usize, u8)> {
    (range.start / 8..range.end.div_ceil(8)).map(move |index| {
        let offset = index * 8;
        let head = 0xff >> range.start.saturating_sub(offset);
        let tail = 0xff << (offset + 8).saturating_sub(range.end);
        (offset, if bit { value[index] } else { !value[index] } & head & tail)
    })
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn ranges_count_bytes_or_bits() {
        // 00110001 00110111
        Session::new().check(&[
            ("SET k 17", "+OK"),
            ("BITCOUNT k", ":8"),
            ("BITCOUNT k -1 -1", ":5"),
            ("BITCOUNT k 3 13 BIT", ":5"),
            ("BITCOUNT k 0", "-ERR syntax error"),
            ("BITPOS k 1", ":2"),
            ("BITPOS k 0 1", ":8"),
            ("BITPOS k 1 4 6 BIT", ":-1"),
            ("BITPOS k 0 10 -1 BIT", ":12"),
            ("BITPOS missing 0", ":0"),
        ]);
    }

    #[test]
    fn bitpos_finds_padding_only_without_an_end() {
        Session::new().check(&[
            ("BITFIELD k SET u8 0 255", "*1 :0"),
            ("BITPOS k 0", ":8"),
            ("BITPOS k 0 0 -1", ":-1"),
            ("BITPOS k 0 1", ":-1"),
        ]);
    }
}
