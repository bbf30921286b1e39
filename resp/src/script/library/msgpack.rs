//! The `cmsgpack` library.

use mlua::{Error, ExternalResult, Lua, LuaString, MultiValue, Result, Table, Value};
use rmp::{Marker, decode, encode};

use crate::script::budget::{Budget, DEPTH_MAX};
use crate::script::native::Library;

/// As in Redis, deeper tables are packed as nil, which also ends cycles.
const PACK_DEPTH_MAX: usize = 16;

/// Lua cannot return more values from one call.
const RESULTS_MAX: usize = 8000;

pub(super) fn install(cmsgpack: &Library<'_>) -> Result<()> {
    cmsgpack.define("pack", |lua, budget, values: MultiValue| {
        if values.is_empty() {
            return Err(Error::runtime(
                "bad argument #0 to 'pack' (MessagePack pack needs input.)",
            ));
        }
        let mut output = Vec::new();
        values.iter().try_for_each(|value| pack(budget, &mut output, value, 0))?;
        lua.create_string(output)
    })?;
    cmsgpack.define("unpack", |lua, budget, data: LuaString| {
        Ok(unpack_many(lua, budget, &data, usize::MAX, None)?.1)
    })?;
    cmsgpack.define("unpack_one", |lua, budget, (data, offset): (LuaString, _)| {
        unpack_many(lua, budget, &data, 1, offset)
    })?;
    cmsgpack.define("unpack_limit", |lua, budget, (data, limit, offset): (LuaString, _, _)| {
        unpack_many(lua, budget, &data, limit, offset)
    })
}

fn pack(budget: &Budget, output: &mut Vec<u8>, value: &Value, depth: usize) -> Result<()> {
    budget.check_time()?;
    budget.check_len(output.len())?;
    match *value {
        Value::Boolean(flag) => encode::write_bool(output, flag).into_lua_err(),
        Value::Integer(integer) => encode::write_sint(output, integer).map(drop).into_lua_err(),
        Value::Number(number) if f64::from(number as f32) == number => {
            encode::write_f32(output, number as f32).into_lua_err()
        }
        Value::Number(number) => encode::write_f64(output, number).into_lua_err(),
        Value::String(ref string) => {
            let bytes = string.as_bytes();
            encode::write_str_len(output, bytes.len().try_into().into_lua_err()?).into_lua_err()?;
            budget.append(output, &bytes)
        }
        Value::Table(ref table) if depth < PACK_DEPTH_MAX => {
            pack_table(budget, output, table, depth + 1)
        }
        _ => encode::write_nil(output).into_lua_err(),
    }
}

fn pack_table(budget: &Budget, output: &mut Vec<u8>, table: &Table, depth: usize) -> Result<()> {
    // A table is an array if its keys are exactly 1 to `count`.
    let (mut count, mut highest) = (0, 0);
    table.for_each(|key: Value, _: Value| {
        count += 1;
        highest = key.as_u32().filter(|&index| index > 0).unwrap_or(u32::MAX).max(highest);
        budget.spend(1)
    })?;
    if highest == count {
        encode::write_array_len(output, count).into_lua_err()?;
        return (1..=count)
            .try_for_each(|index| pack(budget, output, &table.raw_get(index)?, depth));
    }
    encode::write_map_len(output, count).into_lua_err()?;
    table.for_each(|key: Value, value: Value| {
        pack(budget, output, &key, depth)?;
        pack(budget, output, &value, depth)
    })
}

/// Returns the offset after the last value, or -1 at the end of the data, and the values.
fn unpack_many(
    lua: &Lua,
    budget: &Budget,
    data: &LuaString,
    limit: usize,
    offset: Option<usize>,
) -> Result<(f64, MultiValue)> {
    let (data, offset) = (data.as_bytes(), offset.unwrap_or(0));
    let Some(mut input) = data.get(offset..) else {
        let message = format!("Start offset {offset} greater than input length {}.", data.len());
        return Err(Error::runtime(message));
    };
    let mut values = MultiValue::new();
    while !input.is_empty() && values.len() < limit {
        if values.len() == RESULTS_MAX {
            return Err(Error::runtime("too many return values at once; use unpack_limit"));
        }
        values.push_back(unpack(lua, budget, &mut input, 0)?);
    }
    Ok((if input.is_empty() { -1.0 } else { (data.len() - input.len()) as f64 }, values))
}

fn unpack(lua: &Lua, budget: &Budget, input: &mut &[u8], depth: usize) -> Result<Value> {
    budget.check_time()?;
    if depth > DEPTH_MAX {
        return Err(budget.refuse(format!("Input is nested more than {DEPTH_MAX} levels deep.")));
    }
    let string = |input: &mut &[u8], len: u32| {
        let bytes = complete(input.split_off(..len as usize).ok_or(()))?;
        lua.create_string(bytes).map(Value::String)
    };
    // Tables grow as their elements arrive, because a declared length can be false.
    match Marker::from_u8(*complete(input.first().ok_or(()))?) {
        Marker::Null => complete(decode::read_nil(input)).map(|()| Value::Nil),
        Marker::True | Marker::False => complete(decode::read_bool(input)).map(Value::Boolean),
        Marker::F32 => complete(decode::read_f32(input)).map(|number| Value::Number(number.into())),
        Marker::F64 => complete(decode::read_f64(input)).map(Value::Number),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            complete(decode::read_str_len(input)).and_then(|len| string(input, len))
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            complete(decode::read_bin_len(input)).and_then(|len| string(input, len))
        }
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
            let table = lua.create_table()?;
            for index in 1..=complete(decode::read_array_len(input))? {
                table.raw_set(index, unpack(lua, budget, input, depth + 1)?)?;
            }
            Ok(Value::Table(table))
        }
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
            let table = lua.create_table()?;
            for _ in 0..complete(decode::read_map_len(input))? {
                let key = unpack(lua, budget, input, depth + 1)?;
                table.raw_set(key, unpack(lua, budget, input, depth + 1)?)?;
            }
            Ok(Value::Table(table))
        }
        _ => match decode::read_int::<i128, _>(input) {
            Err(decode::NumValueReadError::TypeMismatch(_)) => {
                Err(Error::runtime("Bad data format in input."))
            }
            result => complete(result).map(|integer| Value::Number(integer as f64)),
        },
    }
}

/// Once its marker is known, reading a value can only fail at the end of the input.
fn complete<T, E>(result: std::result::Result<T, E>) -> Result<T> {
    result.map_err(|_| Error::runtime("Missing bytes in input."))
}
