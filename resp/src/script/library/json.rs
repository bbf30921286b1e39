//! The `cjson` library.
//!
//! Lua strings are bytes, and scripts expect binary ones to survive a round trip. `serde_json`
//! accepts only UTF-8, so it cannot be used here.

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use crate::script::budget::{Budget, DEPTH_MAX};
use crate::script::native::{Library, Settings};
use crate::script::number::{as_number, format_general};

/// An array longer than this is too sparse to encode if more than half of it is missing.
const SPARSE_LEN_MAX: usize = 10;

/// The bytes that have a short escape, and the letter that follows the backslash.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (0x08, b'b'),
    (0x0c, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

pub(super) fn install(cjson: &Library<'_>) -> Result<()> {
    cjson.table.set("null", Value::NULL)?;
    cjson.define("encode", |lua, budget, value: Value| {
        let mut encoder = Encoder { lua, budget, output: Vec::new() };
        encoder.value(&value, 0)?;
        lua.create_string(encoder.output)
    })?;
    cjson.define("decode", |lua, budget, text: LuaString| {
        let text = text.as_bytes();
        let mut decoder = Decoder { lua, budget, text: &text, at: 0 };
        let value = decoder.value(0)?;
        if decoder.peek().is_some() {
            return Err(decoder.expected("the end"));
        }
        Ok(value)
    })?;
    cjson.define("encode_number_precision", |lua, _, digits: Option<usize>| {
        match digits {
            Some(digits @ 1..=14) => Settings::of(lua).json_digits = digits,
            Some(_) => return Err(Error::runtime("expected integer between 1 and 14")),
            None => {}
        }
        Ok(Settings::of(lua).json_digits)
    })?;
    // In Redis, this setting affects only memory use.
    cjson.define("encode_keep_buffer", |_, _, keeps: Option<bool>| Ok(keeps.unwrap_or(true)))?;
    cjson.define("encode_sparse_array", |lua, _, converts: Option<bool>| {
        let mut settings = Settings::of(lua);
        settings.json_converts_sparse = converts.unwrap_or(settings.json_converts_sparse);
        Ok(settings.json_converts_sparse)
    })
}

struct Encoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    output: Vec<u8>,
}

impl Encoder<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.append(&mut self.output, bytes)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match (value, as_number(value)) {
            (_, Some(number)) => self.number(number),
            (Value::Nil | Value::LightUserData(_), _) => self.write(b"null"),
            (Value::Boolean(flag), _) => self.write(if *flag { b"true" } else { b"false" }),
            (Value::String(string), _) => self.string(&string.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1),
            _ => Err(cannot_serialise(value.type_name(), "type not supported")),
        }
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() {
            return Err(cannot_serialise("number", "must not be NaN or Inf"));
        }
        let digits = Settings::of(self.lua).json_digits;
        self.write(format_general(number, digits).as_bytes())
    }

    fn string(&mut self, string: &[u8]) -> Result<()> {
        self.write(b"\"")?;
        for &byte in string {
            match ESCAPES.iter().find(|(escaped, _)| *escaped == byte) {
                Some(&(_, letter)) => self.write(&[b'\\', letter])?,
                None if byte.is_ascii_control() => {
                    self.write(format!("\\u{byte:04x}").as_bytes())?
                }
                None => self.write(&[byte])?,
            }
        }
        self.write(b"\"")
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.budget.check_time()?;
        if depth > DEPTH_MAX {
            return Err(self
                .budget
                .refuse(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let Some(len) = self.array_len(table)? {
            for index in 1..=len {
                self.write(if index == 1 { b"[" } else { b"," })?;
                self.value(&table.raw_get(index)?, depth)?;
            }
            return self.write(b"]");
        }
        self.write(b"{")?;
        let mut separator: &[u8] = b"";
        table.for_each(|key: Value, value: Value| {
            self.write(std::mem::replace(&mut separator, b","))?;
            if let Value::String(key) = &key {
                self.string(&key.as_bytes())?;
            } else if let Some(key) = as_number(&key) {
                self.write(b"\"")?;
                self.number(key)?;
                self.write(b"\"")?;
            } else {
                let reason = "table key must be a number or string";
                return Err(cannot_serialise(key.type_name(), reason));
            }
            self.write(b":")?;
            self.value(&value, depth)
        })?;
        self.write(b"}")
    }

    /// Returns the highest index of a table that is encoded as an array. An empty one is not.
    fn array_len(&self, table: &Table) -> Result<Option<usize>> {
        let (mut len, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.budget.spend(1)?;
            match pair?.0.as_usize() {
                Some(index @ 1..) => (len, count) = (len.max(index), count + 1),
                _ => return Ok(None),
            }
        }
        if len <= SPARSE_LEN_MAX.max(2 * count) {
            Ok((len > 0).then_some(len))
        } else if Settings::of(self.lua).json_converts_sparse {
            Ok(None)
        } else {
            Err(cannot_serialise("table", "excessively sparse array"))
        }
    }
}

fn cannot_serialise(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    text: &'a [u8],
    at: usize,
}

impl Decoder<'_> {
    /// Skips white space and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        self.text.get(self.at).copied()
    }

    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn expected(&self, what: &str) -> Error {
        let found = if self.at < self.text.len() { "invalid token" } else { "T_END" };
        Error::runtime(format!("Expected {what} but found {found} at character {}", self.at + 1))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.budget.check_time()?;
        match self.peek() {
            Some(b'[' | b'{') if depth == DEPTH_MAX => Err(self.budget.refuse(format!(
                "Found too many nested data structures ({}) at character {}",
                depth + 1,
                self.at + 1
            ))),
            Some(b'[') => self.table(b']', depth + 1),
            Some(b'{') => self.table(b'}', depth + 1),
            Some(b'"') => self.string(),
            _ => self.word(),
        }
    }

    fn table(&mut self, close: u8, depth: usize) -> Result<Value> {
        self.at += 1;
        let (table, is_array) = (self.lua.create_table()?, close == b']');
        let mut len = 0_usize;
        while !self.accept(close) {
            if len > 0 && !self.accept(b',') {
                let what = if is_array { "comma or array end" } else { "comma or object end" };
                return Err(self.expected(what));
            }
            len += 1;
            let key = if is_array { self.lua.pack(len)? } else { self.key()? };
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn key(&mut self) -> Result<Value> {
        if self.peek() != Some(b'"') {
            return Err(self.expected("object key string"));
        }
        let key = self.string()?;
        if self.accept(b':') { Ok(key) } else { Err(self.expected("colon")) }
    }

    fn word(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let word = &rest[..rest.iter().take_while(is_part).count()];
        let value = match word {
            b"null" => Value::NULL,
            b"true" => Value::Boolean(true),
            b"false" => Value::Boolean(false),
            _ => {
                let number = String::from_utf8_lossy(word).parse();
                Value::Number(number.map_err(|_| self.expected("value"))?)
            }
        };
        self.at += word.len();
        Ok(value)
    }

    fn string(&mut self) -> Result<Value> {
        let mut string = Vec::new();
        let mut rest = &self.text[self.at + 1..];
        loop {
            self.budget.spend(1)?;
            match rest.split_off_first() {
                Some(b'"') => break,
                Some(b'\\') if unescape(&mut rest, &mut string).is_some() => {}
                Some(b'\\') | None => return Err(self.expected("value")),
                Some(&byte) => string.push(byte),
            }
        }
        self.at = self.text.len() - rest.len();
        self.lua.create_string(string).map(Value::String)
    }
}

/// Consumes what follows a backslash.
fn unescape(input: &mut &[u8], output: &mut Vec<u8>) -> Option<()> {
    let letter = *input.split_off_first()?;
    if letter != b'u' {
        output.push(ESCAPES.iter().find(|(_, known)| *known == letter)?.0);
        return Some(());
    }
    let first = code_unit(input)?;
    let character = match char::from_u32(first.into()) {
        Some(character) => character,
        None => {
            *input = input.strip_prefix(b"\\u")?;
            char::decode_utf16([first, code_unit(input)?]).next()?.ok()?
        }
    };
    output.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Some(())
}

fn code_unit(input: &mut &[u8]) -> Option<u16> {
    let mut unit = [0; 2];
    hex::decode_to_slice(input.split_off(..4)?, &mut unit).ok()?;
    Some(u16::from_be_bytes(unit))
}
