//! Conversions between replies and Lua values.

use mlua::{Error, IntoLua, Lua, LuaString, Result, Table, Value};

use super::budget::{Budget, DEPTH_MAX};
use super::native::Settings;
use super::number::as_number;
use crate::command::Context;
use crate::protocol::Protocol;

/// Returns `{ [tag] = value }`, which is how scripts represent most reply types.
pub(super) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Consumes one reply that a command wrote. Commands nest their replies only a few levels deep.
pub(super) fn read_reply(lua: &Lua, budget: &Budget, input: &mut &[u8]) -> Result<Value> {
    budget.check_time()?;
    let malformed = || Error::runtime("the command's reply is malformed");
    let line_len = input.iter().position(|&byte| byte == b'\r').ok_or_else(malformed)?;
    let mut take = |len: usize| input.split_off(..len + 2).map(|bytes| &bytes[..len]);
    let (&kind, line) = take(line_len).and_then(<[u8]>::split_first).ok_or_else(malformed)?;
    let text = String::from_utf8_lossy(line);
    let number = || text.parse::<f64>().map_err(|_| malformed());
    let len = || text.parse::<usize>().map_err(|_| malformed());
    match kind {
        b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
        b'_' => Ok(Value::Nil),
        b'#' => Ok(Value::Boolean(line == b"t")),
        b':' => number().map(Value::Number),
        b',' => tagged(lua, "double", number()?),
        b'+' => tagged(lua, "ok", &*text),
        b'-' => tagged(lua, "err", &*text),
        b'$' => lua.create_string(take(len()?).ok_or_else(malformed)?).map(Value::String),
        b'=' => {
            let parts = take(len()?).and_then(|body| body.get(..3).zip(body.get(4..)));
            let (format, string) = parts.ok_or_else(malformed)?;
            let (format, string) = (lua.create_string(format)?, lua.create_string(string)?);
            let fields = lua.create_table_from([("format", format), ("string", string)])?;
            tagged(lua, "verbatim_string", fields)
        }
        b'*' => {
            let array = lua.create_table_with_capacity(len()?, 0)?;
            for index in 1..=len()? {
                array.raw_set(index, read_reply(lua, budget, input)?)?;
            }
            Ok(Value::Table(array))
        }
        b'%' | b'~' => {
            let (table, is_map) = (lua.create_table()?, kind == b'%');
            for _ in 0..len()? {
                let key = read_reply(lua, budget, input)?;
                let value =
                    if is_map { read_reply(lua, budget, input)? } else { Value::Boolean(true) };
                table.raw_set(key, value)?;
            }
            tagged(lua, if is_map { "map" } else { "set" }, table)
        }
        _ => Err(malformed()),
    }
}

/// Writes a script's result to `cx.reply`. No metamethod is called.
pub(super) fn write_reply(
    lua: &Lua,
    budget: &Budget,
    cx: &mut Context<'_>,
    value: &Value,
) -> Result<()> {
    let script_protocol = Settings::of(lua).protocol;
    Writer { budget, cx, script_protocol }.value(value, 0)
}

struct Writer<'a, 'cx> {
    budget: &'a Budget,
    cx: &'a mut Context<'cx>,
    script_protocol: Protocol,
}

impl Writer<'_, '_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        let reply = &mut *self.cx.reply;
        match *value {
            Value::String(ref string) => reply.bulk(&string.as_bytes()),
            Value::Integer(integer) => reply.integer(integer),
            Value::Number(number) => reply.integer(number as i64),
            Value::Boolean(flag) if self.script_protocol == Protocol::Resp3 => reply.boolean(flag),
            Value::Boolean(true) => reply.integer(1),
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(self.budget.refuse("reached lua stack limit"));
            }
            Value::Table(ref table) => {
                self.budget.check_time()?;
                if !self.scalar(table)? {
                    self.aggregate(table, depth + 1)?;
                }
            }
            _ => reply.null(),
        }
        // A table can contain the same value many times, so the reply can exceed Lua's heap.
        if self.cx.reply_is_full() {
            return Err(self.budget.refuse("the script's reply exceeds the output limit"));
        }
        Ok(())
    }

    /// Writes a table that represents a single value, and returns whether it is one.
    fn scalar(&mut self, table: &Table) -> Result<bool> {
        let reply = &mut *self.cx.reply;
        if let Value::String(text) = table.raw_get("err")? {
            reply.error(&single_line(&text));
        } else if let Value::String(text) = table.raw_get("ok")? {
            reply.status(&single_line(&text));
        } else if let Some(number) = as_number(&table.raw_get("double")?) {
            reply.double(number);
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            match reply.protocol {
                Protocol::Resp2 => reply.bulk(single_line(&digits).as_bytes()),
                Protocol::Resp3 => reply.raw(format!("({}\r\n", single_line(&digits)).as_bytes()),
            }
        } else if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && let Value::String(format) = fields.raw_get("format")?
            && let Value::String(string) = fields.raw_get("string")?
        {
            let string = string.as_bytes();
            if reply.protocol == Protocol::Resp2 {
                reply.bulk(&string);
            } else {
                reply.raw(format!("={}\r\n", string.len() + 4).as_bytes());
                reply.bytes.extend(format.as_bytes().iter().chain(b"   ").take(3));
                reply.bytes.extend(b":".iter().chain(&*string).chain(b"\r\n"));
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn aggregate(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Value::Table(map) = table.raw_get("map")? {
            self.cx.reply.map(map.pairs::<Value, Value>().count());
            map.for_each(|key: Value, value: Value| {
                self.value(&key, depth)?;
                self.value(&value, depth)
            })
        } else if let Value::Table(set) = table.raw_get("set")? {
            self.cx.reply.set(set.pairs::<Value, Value>().count());
            set.for_each(|member: Value, _: Value| self.value(&member, depth))
        } else {
            // An array ends at its first nil.
            let mut len = 0;
            while !table.raw_get::<Value>(len + 1)?.is_nil() {
                self.budget.check_time()?;
                len += 1;
            }
            self.cx.reply.array(len);
            (1..=len).try_for_each(|index| self.value(&table.raw_get(index)?, depth))
        }
    }
}

fn single_line(text: &LuaString) -> String {
    text.to_string_lossy().replace(['\r', '\n'], " ")
}
