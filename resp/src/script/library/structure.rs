//! The `struct` library, which converts between values and C structures.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

use crate::script::budget::Budget;
use crate::script::native::Library;
use crate::script::number::as_number;

const INTEGER_BYTES_MAX: usize = 32;

/// Lua cannot return more values from one call.
const RESULTS_MAX: usize = 8000;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. Without a size, the value determines it.
    Bytes,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The number of bytes before the field that align it.
    gap: usize,
}

/// The unread part of a format string, and the options that it has set so far.
struct Format<'a> {
    rest: &'a [u8],
    budget: &'a Budget,
    is_big_endian: bool,
    alignment: usize,
}

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    library.define("pack", pack)?;
    library.define("unpack", unpack)?;
    library.define("size", |_, budget, format: LuaString| {
        let (format, mut len) = (format.as_bytes(), 0_usize);
        let mut format = Format::new(&format, budget);
        while let Some(field) = format.next_field(len)? {
            if field.size == 0 {
                return Err(Error::runtime("options 'c0' and 's' have no fixed size"));
            }
            len = len.saturating_add(field.gap + field.size);
        }
        Ok(len)
    })
}

fn pack(
    lua: &Lua,
    budget: &Budget,
    (format, mut values): (LuaString, MultiValue),
) -> Result<LuaString> {
    let (format, mut output) = (format.as_bytes(), Vec::new());
    let mut format = Format::new(&format, budget);
    while let Some(Field { kind, size, gap }) = format.next_field(output.len())? {
        budget.append(&mut output, &vec![0; gap + usize::from(kind == Kind::Padding)])?;
        let mut value = || values.pop_front().unwrap_or_default();
        match kind {
            Kind::Padding => {}
            Kind::Bytes | Kind::Terminated => {
                let string = lua.unpack::<LuaString>(value())?.as_bytes();
                let bytes = if size == 0 { Some(&*string) } else { string.get(..size) };
                budget.append(
                    &mut output,
                    bytes.ok_or_else(|| Error::runtime("string too short"))?,
                )?;
                output.extend((kind == Kind::Terminated).then_some(0));
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let number: f64 = lua.unpack(value())?;
                let bits = match (kind, size) {
                    (Kind::Float, 4) => (number as f32).to_bits().into(),
                    (Kind::Float, _) => number.to_bits(),
                    _ => number as i128 as u64,
                };
                let mut bytes = bits.to_le_bytes().to_vec();
                bytes.resize(size, 0);
                if format.is_big_endian {
                    bytes.reverse();
                }
                budget.append(&mut output, &bytes)?;
            }
        }
    }
    lua.create_string(output)
}

fn unpack(
    lua: &Lua,
    budget: &Budget,
    (format, data, position): (LuaString, LuaString, Option<usize>),
) -> Result<MultiValue> {
    let too_short = || Error::runtime("bad argument #2 to 'unpack' (data string too short)");
    let (format, data, mut values) = (format.as_bytes(), data.as_bytes(), MultiValue::new());
    let mut format = Format::new(&format, budget);
    let Some(mut at) = position.unwrap_or(1).checked_sub(1) else {
        return Err(Error::runtime("bad argument #3 to 'unpack' (offset must be 1 or greater)"));
    };
    while let Some(Field { kind, mut size, gap }) = format.next_field(at)? {
        if values.len() == RESULTS_MAX {
            return Err(Error::runtime("too many results to unpack"));
        }
        let rest = data.get(at.saturating_add(gap)..).ok_or_else(too_short)?;
        if kind == Kind::Terminated {
            let len = rest.iter().position(|&byte| byte == 0);
            size = len.ok_or_else(|| Error::runtime("unfinished string in data"))?;
        } else if kind == Kind::Bytes && size == 0 {
            let len = values.pop_back().as_ref().and_then(as_number);
            size = len.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))? as usize;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        at += gap + size + usize::from(kind == Kind::Terminated);
        values.extend(match kind {
            Kind::Padding => None,
            Kind::Bytes | Kind::Terminated => Some(Value::String(lua.create_string(bytes)?)),
            _ => Some(Value::Number(read_number(kind, bytes, format.is_big_endian))),
        });
    }
    values.push_back(lua.pack(at + 1)?);
    Ok(values)
}

fn read_number(kind: Kind, bytes: &[u8], is_big_endian: bool) -> f64 {
    let push = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits = if is_big_endian { bytes.iter().fold(0, push) } else { bytes.iter().rfold(0, push) };
    match (kind, bytes.len()) {
        (Kind::Float, 4) => f32::from_bits(bits as u32).into(),
        (Kind::Float, _) => f64::from_bits(bits),
        (Kind::Signed, size) => {
            let unused_bits = 64 - 8 * size.min(8);
            ((bits << unused_bits).cast_signed() >> unused_bits) as f64
        }
        _ => bits as f64,
    }
}

impl<'a> Format<'a> {
    fn new(format: &'a [u8], budget: &'a Budget) -> Self {
        Self { rest: format, budget, is_big_endian: cfg!(target_endian = "big"), alignment: 1 }
    }

    /// Returns the next field, given the offset at which the previous one ended.
    fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.budget.check_time()?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.small_number(4)?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.number(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.set_option(option)?;
                    continue;
                }
            };
            let alignment = if kind == Kind::Bytes { 1 } else { size.clamp(1, self.alignment) };
            let gap = offset.wrapping_neg() & (alignment - 1);
            return Ok(Some(Field { kind, size, gap }));
        }
        Ok(None)
    }

    fn set_option(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => self.alignment = self.small_number(8)?,
            _ => {
                let option = option.escape_ascii();
                return Err(Error::runtime(format!("invalid format option '{option}'")));
            }
        }
        if !self.alignment.is_power_of_two() {
            let alignment = self.alignment;
            return Err(Error::runtime(format!("alignment {alignment} is not a power of 2")));
        }
        Ok(())
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(len);
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = String::from_utf8_lossy(digits).parse::<u32>();
        number.map(|number| number as usize).map_err(|_| Error::runtime("integral size overflow"))
    }

    fn small_number(&mut self, default: usize) -> Result<usize> {
        match self.number(default)? {
            size @ 1..=INTEGER_BYTES_MAX => Ok(size),
            size => Err(Error::runtime(format!(
                "integral size {size} is not between 1 and {INTEGER_BYTES_MAX}"
            ))),
        }
    }
}
