//! The cost of commands in memory, and in replicated bytes as a measure of their work.

use super::Packing;
use crate::command::testing::Session;

/// Joins `count` copies of a template, in which `#` is the number of the copy.
fn repeated(template: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|index| template.replace('#', &index.to_string()))).join(" ")
}

/// Runs a command, and returns its reply and the size of its writes.
fn measure(session: &mut Session, command: &str) -> (String, usize) {
    session.keys.take_journal();
    let reply = session.run_args(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
    (reply, session.keys.journal_bytes())
}

#[test]
fn edit_beside_a_packed_collection_costs_only_its_entry() {
    for (verb, element, edits) in [
        ("HSET", "field# value#", ["HSET k field1 edited", "HDEL k field1", "HSET k new 1"]),
        ("SADD", "member#", ["SADD k new", "SREM k member1", "SPOP k"]),
        ("ZADD", "# member#", ["ZINCRBY k 5 member1", "ZPOPMIN k", "ZADD k 0 new"]),
        ("RPUSH", "item#", ["LSET k 1 edited", "LPOP k", "LPUSH k new"]),
    ] {
        for (len, edit) in [3, 10, 128].into_iter().flat_map(|len| edits.map(|it| (len, it))) {
            let mut session = Session::new();
            session.run(&format!("{verb} k {}", repeated(element, len)));
            let before = session.keys.used_bytes();
            session.keys.packing = Packing::New;
            session.run(edit);
            let after = session.keys.used_bytes();
            assert!(after <= before + 230, "{edit}, {len} elements: {before} to {after} bytes");
            assert_eq!(session.keys.memory_usage(b"k"), Some(after));
            session.check(&[("EXPIRE k 9", ":1")]);
            session.advance_ms(100);
            session.run("PERSIST k");
            assert_eq!(session.keys.used_bytes(), after);
            session.run("DEL k");
            assert_eq!(session.keys.used_bytes(), 0);
        }
    }
}

#[test]
fn many_edits_are_not_charged_for_the_other_elements() {
    let mut session = Session::new();
    session.run(&format!("HSET k {}", repeated("field# value#", 100)));
    let before = session.keys.used_bytes();
    session.keys.packing = Packing::New;
    session.run(&format!("HSET k {}", repeated("field# edit#", 20)));
    assert!(session.keys.used_bytes() < 3 * before + 20 * 300);
}

#[test]
fn edited_hash_keeps_the_order_of_its_fields() {
    let mut session = Session::new();
    session.run("HSET k a 1 b 1 c 1 d 1");
    session.keys.packing = Packing::New;
    session.check(&[("HSET k c 2 z 2", ":1"), ("HDEL k a", ":1"), ("HSET k a 3 y 3", ":2")]);
    assert!(session.keys.databases[0].fold_warm());
    session.check(&[("HKEYS k", "*6 $1 b $1 c $1 d $1 z $1 a $1 y")]);
}

#[test]
fn busy_hash_keeps_its_body_until_memory_is_short() {
    let mut session = Session::new();
    session.run("HSET k a 1 b 1");
    session.keys.packing = Packing::New;
    (0..3).for_each(|_| drop(session.run("HINCRBY k a 1")));
    assert_eq!(session.keys.databases[0].bodies.len(), 1);
    session.config.max_memory = Some(500);
    session.check(&[("SET other v", "+OK"), ("HGET k a", "$1 4")]);
}

#[test]
fn capped_list_of_a_hundred_ids_is_packed() {
    let mut session = Session::new();
    for id in 100_000..100_120 {
        session.run(&format!("LPUSH k {id}"));
        session.run("LTRIM k 0 99");
    }
    assert!(session.keys.used_bytes() < 2_000, "{} bytes", session.keys.used_bytes());
}

#[test]
fn busy_queue_writes_single_items_and_is_packed_when_idle() {
    let mut session = Session::new();
    session.run(&format!("RPUSH k {}", repeated("job#", 60)));
    (0..300).for_each(|_| drop(session.run("LMOVE k k LEFT RIGHT")));
    for is_busy in [true, false] {
        session.advance_ms(1_000);
        session.keys.continue_work();
        assert_eq!(session.keys.used_bytes() > 2_000, is_busy);
        assert_eq!(measure(&mut session, "LPOP k").1 < 100, is_busy);
    }
    session.check(&[("LLEN k", ":58"), ("LINDEX k 0", "$4 job2")]);
}

#[test]
fn small_hyperloglog_is_sparse() {
    let mut session = Session::new();
    session.run(&format!("PFADD k {}", repeated("#", 10)));
    session.check(&[("PFMERGE copy k", "+OK"), ("PFCOUNT copy", ":10")]);
    assert!(session.keys.used_bytes() < 500, "{} bytes", session.keys.used_bytes());
}

#[test]
fn consecutive_changes_of_a_hyperloglog_are_one_write() {
    let mut session = Session::new();
    measure(&mut session, &format!("PFADD k {}", repeated("#", 2_000)));
    session.run("EXPIRE k 9");
    session.keys.take_journal();
    (0..20).for_each(|index| drop(session.run(&format!("PFADD k new{index}"))));
    assert!((12_304..13_000).contains(&session.keys.journal_bytes()));
    session.check(&[("TTL k", ":9")]);
}

/// Runs commands in one batch, and returns the number of its writes.
fn count_writes(session: &mut Session, commands: &str) -> usize {
    session.keys.take_journal();
    commands.split(';').for_each(|it| assert!(!session.run(it).starts_with('-'), "{it}"));
    let batch = format!("{:?}", session.keys.journal());
    let count = batch.split([' ', ',']).skip_while(|&word| word != "writes:").nth(1);
    count.and_then(|count| count.parse().ok()).expect("the batch should show its writes")
}

#[test]
fn consecutive_changes_of_a_packed_collection_are_one_write() {
    for commands in [
        "RPUSH k a b c;RPUSH k d;LPOP k;LPUSH k e;LTRIM k 0 1",
        "HSET k a 1 b 1;HINCRBY k a 1;HGET k a;HDEL k b",
        "SADD k a b;SADD k c;SREM k a",
        "ZADD k 1 a 2 b;ZINCRBY k 5 a;ZPOPMIN k",
        "HSET k a 1;EXPIRE k 9;HSET k b 1;EXPIRE k 9",
    ] {
        assert_eq!(count_writes(&mut Session::new(), commands), 1, "{commands}");
    }
}

#[test]
fn change_of_a_packed_collection_replaces_no_write_before_another() {
    for (commands, writes) in [
        ("RPUSH k a;SET other v;RPUSH k b", 3),
        ("RPUSH k a;DEL k;RPUSH k b", 3),
        ("RPUSH k a;RENAME k other;RPUSH k b", 4),
        ("RPUSH k a;SELECT 1;RPUSH k b", 2),
        ("RPUSH k a;FLUSHDB;RPUSH k b", 3),
        ("RPUSH k a;PUBLISH channel m;RPUSH k b", 2),
    ] {
        assert_eq!(count_writes(&mut Session::new(), commands), writes, "{commands}");
    }
}

#[test]
fn rollback_keeps_the_write_that_a_transaction_would_replace() {
    let mut session = Session::new();
    let (_, bytes) = measure(&mut session, "RPUSH k a");
    session.keys.open_savepoint();
    (0..5).for_each(|_| drop(session.run("RPUSH k b")));
    session.keys.roll_back();
    assert_eq!(session.keys.journal_bytes(), bytes);
    session.check(&[("LRANGE k 0 -1", "*1 $1 a")]);
}

/// Compares each trim with one that removes its elements singly, and rolls both back.
fn check_trims(fill: &[String], trims: &[&str], read: &str) {
    let mut session = Session::new();
    fill.iter().for_each(|command| drop(measure(&mut session, command)));
    session.run("EXPIRE k 9");
    let used = session.keys.used_bytes();
    for trim in trims {
        let [copied, removed] = [Packing::Always, Packing::New].map(|packing| {
            session.keys.packing = packing;
            session.keys.take_journal();
            session.events();
            session.keys.open_savepoint();
            let replies = [trim, read, "TTL k"].map(|command| session.run(command));
            let outcome = ((replies, session.keys.emitted.clone()), session.keys.journal_bytes());
            session.keys.roll_back();
            session.keys.delete_some();
            assert_eq!(session.keys.used_bytes(), used, "{trim}");
            outcome
        });
        assert_eq!(copied.0, removed.0, "{trim}");
        assert!(copied.1 < 20_000 && removed.1 > 200_000, "{trim}: {} bytes", copied.1);
    }
}

#[test]
fn large_trim_of_a_list_writes_only_the_survivors() {
    let fill = [format!("RPUSH k {}", repeated("#", 8_500))];
    check_trims(&fill, &["LTRIM k 50 249", "LTRIM k -5 -1", "LTRIM k 1 0"], "LRANGE k 0 -1");
}

#[test]
fn large_trim_of_a_sorted_set_writes_only_the_survivors() {
    let fill = [format!("ZADD k {}", repeated("# member#", 8_500))];
    let trims = ["ZREMRANGEBYSCORE k 100 8399", "ZREMRANGEBYRANK k 0 -1"];
    check_trims(&fill, &trims, "ZRANGE k 0 -1 WITHSCORES");
}

#[test]
fn large_trim_of_a_stream_keeps_its_groups_and_history() {
    let mut fill = Vec::from_iter((1..8_400).map(|ms| format!("XADD k {}-* f v", ms.min(8_390))));
    let group = ["XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 3 STREAMS k >", "XDEL k 7-0"];
    fill.extend(group.map(String::from));
    let trims = ["XTRIM k MAXLEN 4", "XADD k MINID 8300 9000-0 f v", "XTRIM k MAXLEN ~ 0"];
    check_trims(&fill, &trims, "XINFO STREAM k FULL COUNT 0");
}

#[test]
fn edit_of_a_large_string_writes_only_its_parts_and_rolls_back() {
    let mut session = Session::new();
    session.check(&[("SETRANGE k 1999999 x", ":2000000"), ("EXPIRE k 9", ":1")]);
    let state = |session: &Session| {
        (session.keys.string(b"k").unwrap().unwrap().to_vec(), session.keys.used_bytes())
    };
    for (edit, parts) in [
        ("SETBIT k 8000000 1", 1),
        ("SETBIT k 16000100 0", 1),
        ("APPEND k tail", 1),
        ("SETRANGE k 64510 across", 2),
        ("BITFIELD k SET u8 4 255 INCRBY i64 9000001 -7 INCRBY u8 0 1 GET u8 99999999", 2),
    ] {
        let before = state(&session);
        let [whole, in_place] = [Packing::New, Packing::Always].map(|packing| {
            session.keys.packing = packing;
            session.keys.take_journal();
            session.keys.open_savepoint();
            let outcome = ([edit, "TTL k"].map(|it| session.run(it)), state(&session));
            let bytes = session.keys.journal_bytes();
            session.keys.roll_back();
            assert!(state(&session) == before, "{edit}");
            (outcome, bytes)
        });
        assert!(whole.0 == in_place.0 && whole.0.1 != before, "{edit}");
        assert!(in_place.1 < parts << 16, "{edit}: {} bytes", in_place.1);
    }
}
