//! Replacements for the string functions whose C versions can run for an unbounded time.

use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Value};

use super::pattern::{self, Capture, Match};
use crate::script::budget::Budget;
use crate::script::native::Library;

/// `string.find` searches for a pattern without any of these bytes literally.
const SPECIAL_BYTES: &[u8] = b"^$*+?.([%-";

pub(super) fn install(string: &Library<'_>) -> Result<()> {
    string.define("find", find)?;
    string.define("match", first_match)?;
    string.define("next_match", next_match)?;
    string.define("rep", |lua, budget, (text, count): (LuaString, f64)| {
        let (text, count) = (text.as_bytes(), count as usize);
        let len = text.len().saturating_mul(count);
        budget.check_len(len)?;
        budget.spend(len)?;
        lua.create_string(text.repeat(count.min(len)))
    })
}

fn find(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, position, is_plain): (LuaString, LuaString, Option<f64>, bool),
) -> Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = offset(position, text.len());
    if is_plain || !pattern.iter().any(|byte| SPECIAL_BYTES.contains(byte)) {
        for start in from..=text.len() {
            budget.spend(1 + pattern.len())?;
            if text[start..].starts_with(&pattern) {
                return (start + 1, start + pattern.len()).into_lua_multi(lua);
            }
        }
    } else if let Some(Match { range, captures }) = pattern::find(budget, &text, &pattern, from)? {
        return (range.start + 1, range.end, values(lua, &text, &captures)?).into_lua_multi(lua);
    }
    Value::Nil.into_lua_multi(lua)
}

fn first_match(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, position): (LuaString, LuaString, Option<f64>),
) -> Result<MultiValue> {
    let text = text.as_bytes();
    match pattern::find(budget, &text, &pattern.as_bytes(), offset(position, text.len()))? {
        Some(found) => values(lua, &text, &captures_or_whole(&found)),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// The step of `gmatch` and `gsub` in `sandbox.lua`. Returns the offsets at which the next match
/// starts and ends, followed by the expanded replacement if that is a string, or else by captures.
fn next_match(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, replacement): (LuaString, LuaString, usize, Value),
) -> Result<MultiValue> {
    let text = text.as_bytes();
    let Some(found) = pattern::find(budget, &text, &pattern.as_bytes(), from)? else {
        return Ok(MultiValue::new());
    };
    let (start, end, captures) = (found.range.start, found.range.end, captures_or_whole(&found));
    let Value::String(template) = replacement else {
        let used = if replacement.is_table() { &captures[..1] } else { &captures };
        return (start, end, values(lua, &text, used)?).into_lua_multi(lua);
    };
    let (template, mut output) = (template.as_bytes(), Vec::new());
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            budget.append(&mut output, &[byte])?;
            continue;
        }
        match bytes.next().unwrap_or(0) {
            b'0' => budget.append(&mut output, &text[start..end])?,
            digit @ b'1'..=b'9' => match captures.get(usize::from(digit - b'1')) {
                Some(Capture::Text(range)) => budget.append(&mut output, &text[range.clone()])?,
                Some(Capture::Position(at)) => {
                    budget.append(&mut output, (at + 1).to_string().as_bytes())?;
                }
                Some(Capture::Open(_)) => return Err(Error::runtime("unfinished capture")),
                None => return Err(Error::runtime("invalid capture index")),
            },
            escaped => budget.append(&mut output, &[escaped])?,
        }
    }
    (start, end, lua.create_string(output)?).into_lua_multi(lua)
}

/// Converts a position, which counts from 1 or from the end, to an offset within the text.
fn offset(position: Option<f64>, len: usize) -> usize {
    match position.map_or(1, |position| position as isize) {
        position @ 0.. => position.unsigned_abs().saturating_sub(1).min(len),
        position => len.saturating_add_signed(position),
    }
}

fn captures_or_whole(found: &Match) -> Vec<Capture> {
    if found.captures.is_empty() {
        return vec![Capture::Text(found.range.clone())];
    }
    found.captures.to_vec()
}

fn values(lua: &Lua, text: &[u8], captures: &[Capture]) -> Result<MultiValue> {
    let value = |capture: &Capture| match capture {
        Capture::Text(range) => lua.create_string(&text[range.clone()]).map(Value::String),
        Capture::Position(at) => lua.pack(at + 1),
        Capture::Open(_) => Err(Error::runtime("unfinished capture")),
    };
    captures.iter().map(value).collect()
}
