//! Each server restores the other's `DUMP` of every key, and must then have the same contents.

use crate::client::Value;
use crate::reference::Reference;
use crate::servers::Servers;
use crate::{Outcome, Pair, check_seeds, compare_contents};

/// Writes integers of every width, and strings that Redis compresses or gives longer lengths.
const ENCODINGS: &str = "
    for bits = 0, 62, 2 do
      for _, item in ipairs {
        ('%.0f'):format(2 ^ bits), ('%.0f'):format(-2 ^ bits), ('ab'):rep(bits * bits * 5)
      } do
        redis.call('SET', 'string' .. bits .. item:sub(1, 1), item)
        redis.call('SADD', 'set' .. bits .. #item, item)
        redis.call('RPUSH', 'list', item)
        redis.call('HSET', 'hash', item, item)
        redis.call('XADD', 'stream', (bits + 1) ^ 5 .. '-*', bits % 4, item)
      end
    end";

#[test]
fn dumped_values_are_restored_by_the_other_server() {
    check_seeds(&Servers::start(Reference::Redis7), 0..16, run);
}

#[test]
fn dumped_values_are_exchanged_with_current_servers() {
    for reference in [Reference::Redis8, Reference::Valkey] {
        check_seeds(&Servers::start(reference), 0..2, run);
    }
}

fn run(servers: &Servers, seed: u64, _: &mut String) -> Outcome {
    let connect = || Pair::connect(servers, servers.follower, "2");
    let (mut pair, mut writer) = (connect()?, connect()?);
    pair.call(&["FLUSHALL"])?;
    for batch in servers.reference.sequence(seed) {
        writer.pipeline(&batch.commands)?;
    }
    // Weft writes one format, so one server is enough to read all of it.
    if seed == 0 || seed == 1 && servers.reference == Reference::Redis7 {
        assert!(pair.call(&["EVAL", ENCODINGS, "0"])?.is("$-1"));
    }
    for key in pair.call(&["KEYS", "*"])?.items().iter().map(Value::text) {
        pair.call(&["PERSIST", &key])?;
        let mut sides = [&mut pair.redis, &mut pair.weft];
        sides.rotate_left(usize::from(seed % 2 == 1));
        let Value::Bulk(payload) = sides[0].call(&["DUMP", &key])? else { panic!("no {key}") };
        sides[1].call(&["DEL", &key])?;
        let reply = sides[1].call_binary(&[b"RESTORE", key.as_bytes(), b"0", &payload])?;
        if !reply.is("+OK") {
            return Err(format!("RESTORE {key}: {reply}").into());
        }
    }
    compare_contents(&mut pair, &["0"])
}

#[test]
fn slow_log_abridges_commands_as_redis_does() -> Outcome {
    let servers = Servers::start(Reference::Redis7);
    let mut pair = Pair::connect(&servers, servers.follower, "2")?;
    let long = "x".repeat(200);
    pair.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0", "slowlog-max-len", "6"])?;
    pair.call(&[&["RPUSH", &long][..], &["item"; 40]].concat())?;
    for line in ["AUTH user secret", "GET k", "SLOWLOG GET -2", "SLOWLOG GET 1 2", "SLOWLOG LEN"] {
        pair.call(&Vec::from_iter(line.split(' ')))?;
    }
    let [redis, weft] = [&mut pair.redis, &mut pair.weft].map(|client| {
        let log = client.call(&["SLOWLOG", "GET", "-1"]).expect("a reply");
        Vec::from_iter(log.items().iter().map(|entry| entry.items()[3].to_string()))
    });
    assert_eq!(redis, weft);
    pair.call(&["SLOWLOG", "RESET"])?;
    pair.call(&["SLOWLOG", "LEN"]).map(drop)
}
