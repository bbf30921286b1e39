//! The data of current servers, and a source that changes.

use redis::Value;
use weft_test_support::wait_until;

use super::{Sides, connect_to, figure, repeat, run};
use crate::support::TIMEOUT;

#[test]
#[ignore = "needs redis-8.8"]
fn hashes_and_streams_share_round_trips() {
    let mut sides = Sides::start("redis-8.8");
    repeat(&mut sides.redis, 300, "HSET h# f v;XADD s# 1 f v;XGROUP CREATE s# g 0");
    run::<()>(&mut sides.redis, "HEXPIRE h7 9000 FIELDS 1 f");
    let before = figure(&mut sides.redis, "total_reads_processed");
    let outcome = sides.import(1);
    outcome.assert_one_line("\"h7\": Weft lacks TTLs");
    assert_eq!(outcome.summary["verified"], 599);
    let reads = figure(&mut sides.redis, "total_reads_processed") - before;
    assert!(reads < 300, "{reads} requests");
}

#[test]
#[ignore = "needs redis-8.8 and valkey-9.1"]
fn field_ttls_are_not_dropped_for_a_restricted_user() {
    for program in ["redis-8.8", "valkey-9.1"] {
        let mut sides = Sides::start(program);
        let user = "ACL SETUSER ann on >secret ~app:* +@read +info +select -hpttl";
        repeat(&mut sides.redis, 1, &format!("HSET app:h f v;{user}"));
        let url = format!("redis://ann:secret@{}", sides.server.addr());
        sides.copy("import", &url, 0);
        run::<()>(&mut sides.redis, "HEXPIRE app:h 9000 FIELDS 1 f");
        sides.copy("import", &url, 1).assert_one_line("hpttl");
        run::<()>(&mut sides.redis, "ACL SETUSER ann +hpttl");
        sides.copy("import", &url, 1).assert_one_line("Weft lacks TTLs");
    }
}

#[test]
#[ignore = "needs redis-8.8"]
fn released_entries_and_lag_survive_both_directions() {
    let mut sides = Sides::start("redis-8.8");
    repeat(&mut sides.redis, 50, "XADD s MAXLEN 5 # f v");
    let reads = "XGROUP CREATE s g 0;XREADGROUP GROUP g a COUNT 3 STREAMS s >";
    repeat(&mut sides.redis, 1, &format!("{reads};XNACK s g FATAL IDS 1 47-0"));
    sides.import(0);
    assert_eq!(sides.import(0).summary["copied"], 0);
    run::<()>(&mut sides.redis, "FLUSHALL");
    sides.copy("export", &sides.url, 0);
    for side in [&mut sides.redis, &mut sides.weft] {
        let claimed: Vec<String> = run(side, "XCLAIM s g b 9000000 46 47 48 JUSTID");
        assert_eq!(claimed, ["47-0"]);
        let groups: Vec<Vec<Value>> = run(side, "XINFO GROUPS s");
        assert_eq!(groups[0].last(), Some(&Value::Int(2)), "the lag");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn key_that_leaves_the_source_during_the_copy_is_an_error() {
    let mut sides = Sides::start("redis-server");
    run::<()>(&mut sides.weft, "SET job 1");
    run::<()>(&mut sides.redis, "CLIENT PAUSE 60000 WRITE");
    let (mut target, mut source) =
        (connect_to(&sides.url).expect("connect"), super::connect(&sides.agent));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            wait_until("the copy writes", TIMEOUT, || figure(&mut target, "blocked_clients") == 1);
            run::<()>(&mut source, "DEL job");
            run::<()>(&mut target, "CLIENT UNPAUSE");
        });
        sides.copy("export", &sides.url, 1).assert_one_line("has lost 1 of the copied keys");
    });
}
