//! Isolation, and the limits on time, memory and nesting.

use std::time::Duration;

use super::{Client, MEMORY_BYTES};
use crate::command::Context;
use crate::protocol::Reply;

#[test]
fn host_functions_are_absent() {
    let mut client = Client::new();
    let names = "os io debug package require module dofile loadfile load loadstring print newproxy \
        getfenv setfenv host";
    for name in names.split(' ') {
        let text = "Script attempted to access nonexistent global variable";
        let expected = format!("-ERR user_script:1: {text} '{name}'");
        assert_eq!(client.eval(&format!("return {name}")), expected);
    }
    client.check_values(&[("string.dump, ('').dump, getmetatable(_G)", "nil|nil|false")]);
    client.check_errors(&[("\x1bLua", "attempt to load a binary chunk")]);
}

#[test]
fn shared_tables_are_read_only() {
    let mut client = Client::new();
    for source in [
        "x = 1",
        "redis = nil",
        "redis.call = nil",
        "_G.string.len = nil",
        "rawset(_G, 'x', 1)",
        "table.insert(math, 1)",
        "getmetatable('').__index = nil",
        "getmetatable('').__index.len = nil",
        "select(2, pairs(cjson)).encode = nil",
    ] {
        client.check_errors(&[(source, "Attempt to modify a readonly table")]);
    }
    client.check_errors(&[("setmetatable(_G, {})", "protected metatable")]);
    client.check_values(&[("rawget(_G, 'x'), rawget(_G, 'type') == type", "nil|true")]);
    client.check(&[("local n = 0 for _ in pairs(struct) do n = n + 1 end return n", ":3")]);
}

#[test]
fn settings_do_not_outlive_a_script() {
    let mut client = Client::new();
    let seeded = "cjson.encode_number_precision(2) math.randomseed(1) return math.random(1e9)";
    assert_eq!(client.eval(seeded), client.eval(seeded));
    client.eval("math.randomseed(1)");
    assert_ne!(client.eval("return math.random(1e9)"), client.eval(seeded));
    client.check_values(&[("cjson.encode(1.2345)", "1.2345")]);
}

#[test]
fn time_limit_stops_every_kind_of_loop() {
    const SPIN: &str = "local function spin() while true do end end";
    let mut client = Client::with_timeout(Duration::from_millis(10));
    for source in [
        "spin()",
        "while true do pcall(spin) end",
        "pcall(spin) return 1",
        "while true do xpcall(spin, spin) end",
        "xpcall(error, spin) return 1",
        "coroutine.resume(coroutine.create(spin)) return 1",
        "local function f(n) if n > 0 then \
         coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
        "while true do redis.pcall('get', 'k') end",
        "string.find(('a'):rep(100), ('a*'):rep(50) .. 'b')",
        "string.match(('a'):rep(100), ('.-'):rep(50) .. 'b')",
        "string.gsub(('('):rep(1e6), '%b()', '')",
        "string.gmatch(('a'):rep(1e6), '[a]*b')()",
        "string.find(('a'):rep(2e6), ('a'):rep(1e6) .. 'b', 1, true)",
        "table.insert({}, -2^50, 1)",
    ] {
        let expected = "-ERR Script aborted at the time limit of 10 ms; it had no effect.";
        assert_eq!(client.eval(&format!("{SPIN} {source}")), expected, "{source}");
    }
}

#[test]
fn memory_limit_aborts_the_script_and_undoes_its_writes() {
    let mut client = Client::new();
    let limit = format!("memory limit of {MEMORY_BYTES} bytes; it had no effect.");
    for source in [
        "local t = {} for i = 1, 1e9 do t[i] = i end",
        "while true do s = s .. s end",
        "s:rep(1e9)",
        "redis.call('del', s, s, s, s, s, s, s, s, s)",
        "cmsgpack.pack({s, s, s, s, s, s, s, s, s})",
        "struct.pack('sssssssss', s, s, s, s, s, s, s, s, s)",
        "s:gsub('.+', ('%0'):rep(1e4))",
    ] {
        let source = format!("redis.call('incr', 'runs') local s = ('x'):rep(1e6) {source}");
        client.check_errors(&[(&source, &limit)]);
    }
    assert_eq!(client.eval("return redis.call('get', 'runs')"), "$-1");
}

#[test]
fn compiled_scripts_do_not_exhaust_memory() {
    let mut client = Client::new();
    client.scripts.memory_bytes = 1 << 20;
    let padding = "x".repeat(client.scripts.memory_bytes / 32);
    for index in 10..50 {
        let reply = client.eval(&format!("return #'{index}{padding}'"));
        assert_eq!(reply, format!(":{}", padding.len() + 2));
    }
}

#[test]
fn oversized_sources_and_replies_are_refused() {
    let mut client = Client::new();
    client.session.config.max_output_bytes = 1000;
    client.check_errors(&[
        (&" ".repeat(2 << 20), "the script is longer than"),
        (&format!("return 1{}", " or 1".repeat(10_001)), "more than 10000 times"),
        ("local t = {} for i = 1, 60 do t = {t, t} end return t", "exceeds the output limit"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results to unpack"),
        ("cmsgpack.unpack(('\\1'):rep(1e5))", "too many return values"),
    ]);
}

#[test]
fn recursion_ends_with_an_error() {
    Client::new().check_errors(&[
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() string.gsub('a', 'a', f) end f()", "stack overflow"),
        ("local function f() table.sort({1, 2}, f) end f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "stack overflow"),
        (&format!("return {}", "(".repeat(1000)), "too many syntax levels"),
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("local t = {} t.map = {t} return t", "reached lua stack limit"),
        ("local t = {} t.t = t cjson.encode(t)", "excessive nesting"),
        ("cjson.decode(('['):rep(1e4))", "too many nested data structures"),
        ("cmsgpack.unpack(('\\145'):rep(1e4))", "nested more than"),
        ("string.find('', ('a?'):rep(1e4))", "pattern too complex"),
    ]);
}

/// `mlua` keeps each string argument in a table of about 8,000 references.
#[test]
fn argument_counts_near_the_stack_limit_do_not_panic() {
    let mut client = Client::new();
    let mut call = |count: usize| {
        client.eval(&format!(
            "local t = {{}} for i = 1, {count} do t[i] = 'k' end \
             return redis.call('mget', unpack(t))"
        ))
    };
    assert!(call(7900).starts_with("*7900 "));
    for count in (7960..8005).step_by(3) {
        let reply = call(count);
        assert!(reply.starts_with(&format!("*{count} ")) || reply.starts_with("-ERR "), "{reply}");
    }
}

#[test]
fn time_limit_ignores_a_pause_of_the_thread() {
    let mut client = Client::with_timeout(Duration::from_millis(200));
    // `PUBLISH` calls this, and the thread uses no processor time meanwhile.
    let pause = |_: &[u8], _| {
        let (_sender, receiver) = std::sync::mpsc::sync_channel::<usize>(0);
        receiver.recv_timeout(Duration::from_millis(150)).unwrap_or(0)
    };
    let source =
        b"for i = 1, 3 do redis.call('publish', 'c', i) end return redis.call('incr', 'n')";
    let reply = client.session.with_context(|cx| {
        let mut reply = Reply::default();
        let mut paused = Context { subscribers: &pause, ..cx.with_reply(&mut reply) };
        client.scripts.eval(&mut paused, &[b"eval", source, b"0"], false)?;
        cx.reply.raw(&reply.bytes);
        Ok(())
    });
    assert_eq!(reply, ":1");
}
