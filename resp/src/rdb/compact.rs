//! Reads the three formats in which Redis packs many items into one string.

use std::borrow::Cow;

use super::input::{Input, Invalid, Result, decimal, ensure};
use super::output::trailer;
use crate::protocol::parse_i64;

#[derive(Clone, Copy)]
pub(super) enum Compact {
    Listpack,
    Ziplist,
    Intset,
}

pub(super) struct Items<'a> {
    format: Compact,
    input: Input<'a>,
    /// The size of each integer in an intset.
    width: usize,
    /// The number of unread items, unless there are too many for the header.
    left: Option<u32>,
}

impl<'a> Items<'a> {
    pub(super) fn new(format: Compact, bytes: &'a [u8]) -> Result<Self> {
        let mut input = Input(bytes);
        let size = u32::from_le_bytes(input.array()?) as usize;
        let left = if matches!(format, Compact::Intset) {
            ensure(matches!(size, 2 | 4 | 8))?;
            Some(u32::from_le_bytes(input.array()?))
        } else {
            ensure(size == bytes.len() && input.0.split_off_last() == Some(&0xff))?;
            // The offset of a ziplist's last item.
            input.take(if matches!(format, Compact::Ziplist) { 4 } else { 0 })?;
            Some(u16::from_le_bytes(input.array()?)).filter(|&it| it < u16::MAX).map(u32::from)
        };
        Ok(Self { format, input, width: size, left })
    }

    pub(super) fn is_done(&self) -> bool {
        self.input.0.is_empty() && self.left.is_none_or(|left| left == 0)
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, [u8]>> {
        if let Some(left) = &mut self.left {
            *left = left.checked_sub(1).ok_or(Invalid::Format)?;
        }
        match self.format {
            Compact::Listpack => listpack_item(&mut self.input),
            Compact::Ziplist => ziplist_item(&mut self.input),
            Compact::Intset => self.input.decimal(self.width),
        }
    }

    /// Reads an integer. A negative one wraps around.
    pub(super) fn number(&mut self) -> Result<u64> {
        parse_i64(&self.string()?).map(i64::cast_unsigned).ok_or(Invalid::Format)
    }
}

fn listpack_item<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>> {
    let before = input.0.len();
    let item = match input.byte()? {
        first @ ..0x80 => decimal(first.into()),
        first @ 0x80..0xc0 => input.take(first & 0x3f)?.into(),
        first @ 0xc0..0xe0 => {
            decimal((i16::from_be_bytes([first, input.byte()?]) << 3 >> 3).into())
        }
        first @ 0xe0..0xf0 => {
            let len = u16::from_be_bytes([first & 0x0f, input.byte()?]);
            input.take(len)?.into()
        }
        0xf0 => {
            let len = u32::from_le_bytes(input.array()?);
            input.take(len)?.into()
        }
        first @ 0xf1..=0xf4 => input.decimal([2, 3, 4, 8][usize::from(first - 0xf1)])?,
        _ => return Err(Invalid::Format),
    };
    for expected in trailer(before - input.0.len(), input.0.first() == Some(&0)) {
        ensure(input.byte()? == expected)?;
    }
    Ok(item)
}

fn ziplist_item<'a>(input: &mut Input<'a>) -> Result<Cow<'a, [u8]>> {
    // The length of the previous item.
    if input.byte()? == 0xfe {
        input.take(4)?;
    }
    if input.0.first() <= Some(&0x80) {
        return input.plain_string();
    }
    match input.byte()? {
        0xfe => input.decimal(1),
        0xc0 => input.decimal(2),
        0xf0 => input.decimal(3),
        0xd0 => input.decimal(4),
        0xe0 => input.decimal(8),
        small @ 0xf1..=0xfd => Ok(decimal((small - 0xf1).into())),
        _ => Err(Invalid::Format),
    }
}
