//! `BITFIELD` and `BITFIELD_RO`: integers of any width at any bit offset.

use super::bits::{edit_bits, get_bit, parse_offset, set_bit};
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::protocol::parse_i64;

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

/// The position and type of an integer. Values are handled as `i128`, in which no sum overflows.
#[derive(Clone, Copy)]
struct Field {
    offset: usize,
    width: u8,
    is_signed: bool,
}

impl Field {
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Error> {
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(parse_i64)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width as u8),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width as u8),
            _ => {
                return Err(Error::fixed(
                    "ERR Invalid bitfield type. Use something like i16 u8. \
                     Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_offset(index, width)?,
            None => parse_offset(offset, 1)?,
        };
        Ok(Self { offset, width, is_signed })
    }

    /// The offsets of the field's bits, most significant first.
    fn bits(self) -> std::ops::RangeInclusive<usize> {
        self.offset..=self.offset.saturating_add(usize::from(self.width) - 1)
    }

    fn min(self) -> i128 {
        if self.is_signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn wrap(self, value: i128) -> i128 {
        (value - self.min()).rem_euclid(1 << self.width) + self.min()
    }

    fn read(self, bytes: &[u8]) -> i128 {
        self.wrap(self.bits().fold(0, |value, bit| (value << 1) | i128::from(get_bit(bytes, bit))))
    }

    /// Returns the value stored, or `None` if the overflow policy refuses it.
    fn write(self, bytes: &mut [u8], value: i128, overflow: Overflow) -> Option<i128> {
        let value = match overflow {
            Overflow::Wrap => self.wrap(value),
            Overflow::Saturate => value.clamp(self.min(), self.min() + (1 << self.width) - 1),
            Overflow::Fail => (self.wrap(value) == value).then_some(value)?,
        };
        for (shift, bit) in self.bits().rev().enumerate() {
            set_bit(bytes, bit, (value >> shift) & 1 == 1);
        }
        Some(value)
    }

    fn apply(self, bytes: &mut [u8], action: Action) -> Option<i128> {
        let old = self.read(bytes);
        match action {
            Action::Get => Some(old),
            Action::Set(new, overflow) => {
                // Redis takes a negative value for an unsigned field as a very large one.
                let new = if self.is_signed { new.into() } else { new.cast_unsigned().into() };
                self.write(bytes, new, overflow).map(|_| old)
            }
            Action::Increment(by, overflow) => self.write(bytes, old + i128::from(by), overflow),
        }
    }
}

pub(super) fn bitfield(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let operations = parse_operations(&args[2..])?;
    let Some(last_bit) = last_written_bit(&operations) else {
        return read_fields(cx, args[1], &operations);
    };
    edit_bits(cx.keys, args[1], last_bit, |draft, has_grown| {
        cx.reply.array(operations.len());
        let mut notifies = false;
        for (field, action) in operations {
            let (value, has_changed) = draft.edit(field.offset, |bytes, offset| {
                let field = Field { offset, ..field };
                let old = field.read(bytes);
                (field.apply(bytes, action), field.read(bytes) != old)
            });
            let Some(value) = value else {
                cx.reply.null();
                continue;
            };
            cx.reply.integer(value);
            notifies |= !matches!(action, Action::Get) && (has_grown || has_changed);
        }
        notifies
    })
}

pub(super) fn bitfield_ro(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let operations = parse_operations(&args[2..])?;
    if last_written_bit(&operations).is_some() {
        return Err(Error::fixed("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    read_fields(cx, args[1], &operations)
}

fn parse_operations(mut args: &[&[u8]]) -> Result<Vec<(Field, Action)>, Error> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    loop {
        args = match args {
            [] => return Ok(operations),
            [name, policy, rest @ ..] if is(name, "overflow") => {
                overflow = match policy {
                    _ if is(policy, "wrap") => Overflow::Wrap,
                    _ if is(policy, "sat") => Overflow::Saturate,
                    _ if is(policy, "fail") => Overflow::Fail,
                    _ => return Err(Error::fixed("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            [name, kind, offset, rest @ ..] if is(name, "get") => {
                operations.push((Field::parse(kind, offset)?, Action::Get));
                rest
            }
            [name, kind, offset, value, rest @ ..] if is(name, "set") || is(name, "incrby") => {
                let action = if is(name, "set") { Action::Set } else { Action::Increment };
                operations.push((Field::parse(kind, offset)?, action(integer(value)?, overflow)));
                rest
            }
            _ => return Err(Error::SYNTAX),
        };
    }
}

fn last_written_bit(operations: &[(Field, Action)]) -> Option<usize> {
    let writes = operations.iter().filter(|(_, action)| !matches!(action, Action::Get));
    writes.map(|(field, _)| *field.bits().end()).max()
}

fn read_fields(
    cx: &mut Context<'_>,
    key: &[u8],
    operations: &[(Field, Action)],
) -> Result<(), Error> {
    let bytes = cx.keys.string(key)?.unwrap_or_default();
    cx.reply.array(operations.len());
    for (field, _) in operations {
        cx.reply.integer(field.read(bytes));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn fields_are_addressed_by_bit_or_index() {
        Session::new().check(&[
            ("BITFIELD k GET i64 9", "*1 :0"),
            ("EXISTS k", ":0"),
            ("BITFIELD k SET u8 #1 65 SET i4 4 -1 GET u12 4", "*3 :0 :0 :3905"),
            ("GETRANGE k 1 1", "$1 A"),
            ("BITFIELD_RO k SET u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand"),
        ]);
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        Session::new().check(&[
            ("BITFIELD k INCRBY i8 0 130", "*1 :-126"),
            ("BITFIELD k OVERFLOW SAT INCRBY i8 0 -9", "*1 :-128"),
            ("BITFIELD k OVERFLOW FAIL INCRBY i8 0 -1 GET i8 0", "*2 $-1 :-128"),
            ("BITFIELD k OVERFLOW SAT SET u8 0 -1 GET u8 0", "*2 :128 :255"),
            (
                "BITFIELD w SET i64 1 9223372036854775807 INCRBY i64 1 1",
                "*2 :0 :-9223372036854775808",
            ),
        ]);
    }
}
