//! `EVAL`, `SCRIPT` and the `redis` library.

use super::{Client, sha};
use crate::acl::Users;
use crate::script::cache::{BYTES_MAX, Cache, SCRIPTS_MAX};

#[test]
fn eval_splits_keys_from_arguments() {
    let mut client = Client::new();
    let reply = client.run(&["EVAL", "return {KEYS, ARGV}", "1", "k", "a", "b"]);
    assert_eq!(reply, "*2 *1 $1 k *2 $1 a $1 b");
    assert_eq!(client.eval("return {KEYS, ARGV}"), "*2 *0 *0");
    assert_eq!(client.run(&["EVAL", "", "-1"]), "-ERR Number of keys can't be negative");
    let reply = client.run(&["EVAL", "", "2", "k"]);
    assert_eq!(reply, "-ERR Number of keys can't be greater than number of args");
}

#[test]
fn results_convert_in_both_protocols() {
    let cases = [
        (
            "return {1, -3.9, 'a', true, false, nil, 2}",
            "*5 :1 :-3 $1 a :1 $-1",
            "*5 :1 :-3 $1 a :1 _",
        ),
        ("redis.setresp(3) return {true, false}", "*2 :1 :0", "*2 #t #f"),
        ("return {double = 1.5}", "$3 1.5", ",1.5"),
        ("return {big_number = '12'}", "$2 12", "(12"),
        ("return {map = {a = 1}}", "*2 $1 a :1", "%1 $1 a :1"),
        ("return {set = {a = true}}", "*1 $1 a", "~1 $1 a"),
        ("return {verbatim_string = {format = 'md', string = 'a'}}", "$1 a", "=5 md :a"),
        ("return redis.status_reply('a\\r\\nb')", "+a  b", "+a  b"),
        ("return {redis.error_reply('x')}", "*1 -ERR x", "*1 -ERR x"),
        ("return redis.error_reply('-MY x')", "-MY x", "-MY x"),
    ];
    Client::new().check(&cases.map(|(source, resp2, _)| (source, resp2)));
    let mut client = Client::new();
    client.session.resp3();
    client.check(&cases.map(|(source, _, resp3)| (source, resp3)));
}

#[test]
fn replies_convert_in_both_protocols() {
    let mut client = Client::new();
    client.check_values(&[
        ("redis.call('set', 'k', 0.1).ok, redis.call('get', 'k')", "OK|0.10000000000000001"),
        ("redis.call('incrby', 'n', 1e15), redis.call('get', 'n')", "1e+15|1000000000000000"),
        ("redis.call('hset', 'h', 'f', 'v'), redis.call('sadd', 's', 'm')", "1|1"),
        ("redis.call('zadd', 'z', 1.5, 'm')", "1"),
        ("redis.setresp(3), redis.call('get', 'absent')", "nil|nil"),
        ("redis.setresp(3), redis.call('hgetall', 'h').map.f", "nil|v"),
        ("redis.setresp(3), redis.call('smembers', 's').set.m", "nil|true"),
        ("redis.setresp(3), redis.call('zscore', 'z', 'm').double", "nil|1.5"),
        ("redis.call('get', 'absent'), unpack(redis.call('hgetall', 'h'))", "false|f|v"),
    ]);
}

#[test]
fn blocking_commands_are_refused_or_return_at_once() {
    let mut client = Client::new();
    client.check(&[
        ("redis.call('blpop', 'k', 0)", "-ERR This Redis command is not allowed from script"),
        ("return {redis.call('blmpop', 0, 1, 'k', 'left')}", "*1 $-1"),
    ]);
    assert_eq!(client.session.effects.block, None);
}

#[test]
fn errors_name_the_script_and_line() {
    let mut client = Client::new();
    client.session.run("SET k text");
    for (source, text) in [
        ("\nreturn redis.call('incr', 'k')", "ERR value is not an integer or out of range"),
        ("\nerror('boom')", "ERR user_script:2: boom"),
        ("\nerror({err = 'MY thing'})", "MY thing"),
        ("\nerror({})", "ERR unknown error"),
        ("#!lua\nerror()", "ERR nil"),
    ] {
        let expected = format!("-{text} script: {}, on @user_script:2.", sha(source));
        assert_eq!(client.run(&["EVAL", source, "0"]), expected);
    }
    client.check(&[
        ("redis.call('nope')", "-ERR Unknown Redis command called from script"),
        ("redis.call('get')", "-ERR Wrong number of args calling Redis command from script"),
        ("redis.call()", "-ERR Please specify at least one argument for this redis lib call"),
        (
            "redis.call('get', {})",
            "-ERR Lua redis lib command arguments must be strings or integers",
        ),
        (
            "return (",
            "-ERR Error compiling script (new function): \
             user_script:1: unexpected symbol near '<eof>'",
        ),
    ]);
}

#[test]
fn command_errors_can_be_caught() {
    const TEXT: &str = "ERR Unknown Redis command called from script";
    Client::new().check_values(&[
        ("redis.pcall('nope').err", TEXT),
        ("select(2, pcall(redis.call, 'nope')):sub(1)", TEXT),
        (
            "select(2, xpcall(function() redis.call('nope') end, function(e) return e.err end))",
            TEXT,
        ),
        ("select(2, pcall(coroutine.wrap(function() redis.call('nope') end)))", TEXT),
    ]);
}

#[test]
fn read_only_scripts_cannot_write() {
    const REFUSED: &str = "-ERR Write commands are not allowed from read-only scripts.";
    let mut client = Client::new();
    assert_eq!(client.run(&["EVAL_RO", "return redis.pcall('set', 'k', 1)", "0"]), REFUSED);
    assert_eq!(client.eval("#!lua flags=allow-oom,no-writes\nredis.call('set', 'k', 1)"), REFUSED);
    assert_eq!(client.run(&["EVAL_RO", "return redis.call('exists', 'k')", "0"]), ":0");
    let reply = client.run(&["EVAL_RO", "#!lua\nreturn 1", "0"]);
    assert_eq!(reply, "-ERR Can not execute a script with write flag using *_ro command.");
}

#[test]
fn shebang_rejects_unknown_words() {
    Client::new().check(&[
        ("#!lua", "-ERR Invalid script shebang"),
        ("#!js\n", "-ERR Unexpected engine in script shebang: #!js"),
        ("#!lua a=b\n", "-ERR Unknown lua shebang option: a=b"),
        ("#!lua flags=x\n", "-ERR Unexpected flag in script shebang: x"),
    ]);
}

#[test]
fn scripts_have_the_permissions_of_their_caller() {
    let users = Users::parse("user default on nopass ~app:* +@all").unwrap();
    let mut client = Client::new();
    client.session.permissions = users.anonymous().unwrap().clone();
    client.check_errors(&[("redis.call('get', 'other')", "NOPERM")]);
    let checks = "redis.acl_check_cmd('get', 'app:1'), redis.acl_check_cmd('get', 'other')";
    client.check_values(&[(checks, "true|false")]);
}

#[test]
fn select_lasts_until_the_script_ends() {
    let mut client = Client::new();
    client.eval("redis.call('select', 3) redis.call('set', 'k', 'v') error('stop')");
    assert_eq!(client.session.run("GET k"), "$-1");
    client.session.keys.select(3);
    assert_eq!(client.session.run("GET k"), "$1 v");
}

#[test]
fn script_command_manages_the_cache() {
    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let mut client = Client::new();
    assert_eq!(client.run(&["SCRIPT", "load", "return 1"]), format!("$40 {SHA}"));
    assert_eq!(client.eval("return redis.sha1hex('return 1')"), format!("$40 {SHA}"));
    assert!(client.run(&["SCRIPT", "LOAD", "return ("]).starts_with("-ERR Error compiling"));
    assert_eq!(client.scripts.len(), 2);
    assert_eq!(client.run(&["SCRIPT", "EXISTS", &SHA.to_uppercase(), "x"]), "*2 :1 :0");
    let reply = client.run(&["SCRIPT", "FLUSH", "x"]);
    assert_eq!(reply, "-ERR SCRIPT FLUSH only support SYNC|ASYNC option");
    assert_eq!(client.run(&["SCRIPT", "FLUSH", "async"]), "+OK");
    assert_eq!(client.run(&["SCRIPT", "EXISTS", SHA]), "*1 :0");
    assert_eq!(client.run(&["SCRIPT", "KILL"]), "-NOTBUSY No scripts in execution right now.");
    let reply = client.run(&["SCRIPT", "LOAD"]);
    assert_eq!(reply, "-ERR wrong number of arguments for 'script|load' command");
}

#[test]
fn cache_evicts_least_recently_used_by_count_and_bytes() {
    for (source_len, capacity) in [(1, SCRIPTS_MAX), (BYTES_MAX / 4, 4)] {
        let (mut cache, source) = (Cache::default(), vec![b' '; source_len]);
        for index in 0..=capacity {
            cache.insert(index.to_string(), &source);
            assert!(cache.get("0").is_some());
        }
        assert_eq!(cache.len(), capacity);
        assert!(cache.get("1").is_none());
    }
}
