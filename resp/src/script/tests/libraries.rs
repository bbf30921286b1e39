//! The libraries, and the replaced parts of Lua's own.

use std::time::Duration;

use mlua::Lua;

use super::Client;
use crate::script::number::format_general;

/// Calls functions with seeded random arguments and returns one line for each call.
const RANDOM_CALLS: &str = r#"
local state, lines = 1, {}
local function pick(list)
  state = state * 16807 % 2147483647
  return list[state % #list + 1]
end
local function join(list, counts)
  local text = ''
  for _ = 1, pick(counts) do text = text .. pick(list) end
  return text
end
local function record(label, ok, ...)
  local line = label
  for i = 1, ok and select('#', ...) or 0 do line = line .. '|' .. tostring((select(i, ...))) end
  lines[#lines + 1] = ok and line or label .. ' fails'
end
local items = {
  'a', 'b', '.', '%a', '%d', '%S', '%p', '[ab]', '[^a]', '[a-c1]', '[]%d]', '[a-]', '*', '+', '-',
  '?', '(', ')', '()', '(a*)', '(.)', '%1', '%b()', '%f[%w]', '^', '$', '%(', '[', '%',
}
local function all_matches(text, pattern)
  local found = ''
  for a, b in text:gmatch(pattern) do found = found .. a .. ',' .. tostring(b) .. ';' end
  return found
end
local function twice(a) return a ~= 'a' and a .. a end
local function edit(name, ...)
  local t = {3, 1, 2}
  return tostring((table[name](t, ...) or nil)), unpack(t, -1, 6)
end
for _ = 1, 1500 do
  local text = join({'a', 'a', 'b', '1', ' ', '(', ')', '^', ']'}, {0, 1, 3, 6, 9})
  local pattern, at = join(items, {0, 1, 2, 2, 3, 4}), pick {1, 1, 2, 0, -2, 5, -20, 20}
  local label = text .. ' ~ ' .. pattern .. ' ~ ' .. at
  record('find ' .. label, pcall(string.find, text, pattern, at, pick {false, false, true}))
  record('match ' .. label, pcall(string.match, text, pattern, at))
  record('gmatch ' .. label, pcall(all_matches, text, pattern))
  local replacement = pick {'', '<%0>', '%1%%', '%2', 7, twice, {a = 'A', b = false, ['1'] = {}}}
  record('gsub ' .. label, pcall(string.gsub, text, pattern, replacement, pick {99, 99, 1, 0}))
end
for at = -1, 5 do
  record('insert ' .. at, pcall(edit, 'insert', at, 9))
  record('remove ' .. at, pcall(edit, 'remove', at))
  record('rep ' .. at, pcall(string.rep, 'ab', at))
end
for _, name in ipairs {'insert', 'remove', 'sort'} do record(name, pcall(edit, name)) end
record('append', pcall(edit, 'insert', 9))
record('descending', pcall(edit, 'sort', function(a, b) return a > b end))
return {ok = table.concat(lines, '\t')}
"#;

#[test]
fn replaced_functions_agree_with_the_c_library() {
    let lua = Lua::new();
    let original: mlua::Table = lua.load(RANDOM_CALLS).eval().unwrap();
    let expected = format!("+{}", original.get::<String>("ok").unwrap());
    let actual = Client::new().eval(RANDOM_CALLS);
    for (actual, expected) in actual.split('\t').zip(expected.split('\t')) {
        assert_eq!(actual, expected);
    }
    assert_eq!(actual.len(), expected.len());
}

#[test]
fn number_format_agrees_with_the_c_library() {
    let lua = Lua::new();
    let format: mlua::Function = lua.load("string.format").eval().unwrap();
    let edges = [0.0, -0.0, 0.1, 1e-4, 1e-5, 99.5, 1e14, 1e16, 1e17, -1e300, f64::INFINITY];
    for number in edges {
        for digits in [1, 2, 14, 17] {
            let expected: String = format.call((format!("%.{digits}g"), number)).unwrap();
            assert_eq!(format_general(number, digits), expected);
        }
    }
}

#[test]
fn rep_of_an_empty_string_does_not_loop() {
    Client::with_timeout(Duration::MAX).check(&[("return #string.rep('', 2^60)", ":0")]);
}

#[test]
fn cjson_encodes_and_decodes() {
    let mut client = Client::new();
    client.check_values(&[
        (
            "cjson.encode({1, 2.5, nil, true, {}, {a = cjson.null}})",
            r#"[1,2.5,null,true,{},{"a":null}]"#,
        ),
        (r"cjson.encode('a/b\127\1\n'), cjson.encode(1e15)", r#""a\/b\u007f\u0001\n"|1e+15"#),
        ("cjson.encode_sparse_array(true), cjson.encode({[20] = 1})", r#"true|{"20":1}"#),
        (r#"unpack(cjson.decode(' {"a" : [1e2, -0.5, false, "x"]} ').a)"#, "100|-0.5|false|x"),
        (r#"cjson.decode('"\\u00e9\\ud83d\\ude00\\/"')"#, "é😀/"),
        ("cjson.decode('[null]')[1] == cjson.null", "true"),
        (r"cjson.decode(cjson.encode('\255\0')) == '\255\0'", "true"),
    ]);
    client.check_errors(&[
        ("cjson.encode({[20] = 1})", "user_script:1: Cannot serialise table: excessively sparse"),
        ("cjson.encode(0/0)", "Cannot serialise number: must not be NaN or Inf"),
        ("cjson.encode(type)", "Cannot serialise function: type not supported"),
        ("cjson.encode({[true] = 1})", "table key must be a number or string"),
        ("cjson.decode('{a')", "Expected object key string but found invalid token at character 2"),
        ("cjson.decode('[1,]')", "Expected value"),
        ("cjson.decode('[1 2]')", "Expected comma or array end"),
        ("cjson.decode('1 2')", "Expected the end"),
        (r#"cjson.decode('"\\ud83d"')"#, "Expected value"),
        (r#"cjson.decode('"a')"#, "Expected value"),
    ]);
}

#[test]
fn cmsgpack_packs_and_unpacks() {
    let mut client = Client::new();
    client.check_values(&[
        (
            "cmsgpack.pack(1.5, {}, {a = 1}, -1, 300, {true}):byte(1, -1)",
            "202|63|192|0|0|144|129|161|97|1|255|205|1|44|145|195",
        ),
        ("cmsgpack.unpack(cmsgpack.pack(0.1, 'a', nil, -2^40))", "0.1|a|nil|-1099511627776"),
        ("cmsgpack.unpack(cmsgpack.pack({[2] = {'x'}}))[2][1]", "x"),
        (r"cmsgpack.unpack_one('\1\2')", "1|1"),
        (r"cmsgpack.unpack_limit('\1\2\3', 5, 1)", "-1|2|3"),
    ]);
    client.check(&[("local t = {} t[1] = t return #cmsgpack.pack(t)", ":17")]);
    client.check_errors(&[
        (r"cmsgpack.unpack('\221\255\255\255\255\1')", "Missing bytes in input."),
        (r"cmsgpack.unpack('\193')", "Bad data format in input."),
        (r"cmsgpack.unpack('\129\192\1')", "table index is nil"),
    ]);
}

#[test]
fn struct_packs_and_unpacks() {
    let mut client = Client::new();
    client.check_values(&[
        ("struct.unpack('>HsBc0', struct.pack('>HsBc0', 1, 'ab', 2, 'xy'))", "1|ab|xy|9"),
        ("struct.pack('>h<i3xc2', -2, 258, 'abc'):byte(1, -1)", "255|254|2|1|0|0|97|98"),
        ("struct.unpack('!bdfl', struct.pack('!bdfl', -1, 0.1, 1.5, -5))", "-1|0.1|1.5|-5|33"),
        ("struct.size('!4bd'), struct.unpack('B', 'ab', 2)", "12|98|3"),
    ]);
    client.check_errors(&[
        ("struct.pack('z', 1)", "invalid format option 'z'"),
        ("struct.unpack('i', 'a')", "data string too short"),
        ("struct.unpack('b', 'a', 2^62)", "data string too short"),
        ("struct.size('c99999999999')", "integral size overflow"),
    ]);
}

#[test]
fn bit_wraps_to_signed_32_bits() {
    Client::new().check_values(&[
        ("bit.tobit(2^32 + 1.5), bit.tobit(2^31), bit.bnot(0)", "2|-2147483648|-1"),
        ("bit.band(7, 6, 3), bit.bor(1, 2, 4), bit.bxor(5, 1)", "2|7|4"),
        ("bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-16, 2)", "2|15|-4"),
        ("bit.rol(2^31, 1), bit.ror(2, 1), bit.bswap(1)", "1|1|16777216"),
        ("bit.tohex(255), bit.tohex(255, -4), bit.tohex(1, -2^31)", "000000ff|00FF|00000001"),
    ]);
}
