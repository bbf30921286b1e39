//! Tests of the sorted-set commands.

use std::collections::BTreeSet;

use crate::command::testing::Session;

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
const SYNTAX: &str = "-ERR syntax error";

/// Returns a session with the sorted set `z`, the plain set `s` and the string `text`.
fn session() -> Session {
    let mut session = Session::new();
    session.check(&[("ZADD z 1 a 2 b 3 c", ":3"), ("SADD s b d", ":2"), ("SET text x", "+OK")]);
    session.events();
    session
}

#[test]
fn zadd_honours_flags() {
    let mut session = session();
    let cases = [
        ("ZADD z NX 9 a 4 d", ":1"),
        ("ZADD z XX CH 2 a 2 b 5 e", ":1"),
        ("ZADD z GT CH 1 a 9 b", ":1"),
        ("ZADD z LT INCR 1 a", "$-1"),
        ("ZINCRBY z 0.5 a", "$3 2.5"),
        ("ZADD z 3 c", ":0"),
        ("ZADD none XX 1 a", ":0"),
        ("ZMSCORE z a b e", "*3 $3 2.5 $1 9 $-1"),
        ("ZREM z a b c d e", ":4"),
        ("ZCARD z", ":0"),
    ];
    session.check(&cases);
    assert_eq!(session.events(), ["zadd z", "zadd z", "zadd z", "zincr z", "zrem z", "del z"]);
}

#[test]
fn zadd_rejects_bad_input_without_a_change() {
    let cases = [
        ("ZADD z 1 a 2", SYNTAX),
        ("ZADD z NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
        ("ZADD z GT LT 1 a", "-ERR GT, LT, and/or NX options at the same time are not compatible"),
        ("ZADD z INCR 1 a 2 b", "-ERR INCR option supports a single increment-element pair"),
        ("ZADD z 7 a nan b", "-ERR value is not a valid float"),
        ("ZADD text 1 a", WRONG_TYPE),
        ("ZADD z inf c", ":0"),
        ("ZINCRBY z -inf c", "-ERR resulting score is not a number (NaN)"),
        ("ZMSCORE z a c", "*2 $1 1 $3 inf"),
    ];
    session().check(&cases);
}

#[test]
fn zrank_counts_from_either_end() {
    let cases = [
        ("ZRANK z c", ":2"),
        ("ZREVRANK z c WITHSCORE", "*2 :0 $1 3"),
        ("ZRANK z d", "$-1"),
        ("ZRANK z d WITHSCORE", "*-1"),
        ("ZRANK z c WITHSCORES", SYNTAX),
    ];
    session().check(&cases);
}

#[test]
fn ranges_select_by_rank_score_and_member() {
    let cases = [
        ("ZRANGE z -2 9 WITHSCORES", "*4 $1 b $1 2 $1 c $1 3"),
        ("ZREVRANGE z 0 1", "*2 $1 c $1 b"),
        ("ZREVRANGE z 7 9", "*0"),
        ("ZRANGEBYSCORE z (1 +inf", "*2 $1 b $1 c"),
        ("ZRANGE z 3 -inf BYSCORE REV LIMIT 1 1", "*1 $1 b"),
        ("ZREVRANGEBYSCORE z (3 1 LIMIT 0 -5", "*2 $1 b $1 a"),
        ("ZRANGEBYSCORE z 1 3 LIMIT -1 2", "*0"),
        ("ZRANGEBYLEX z - (c", "*2 $1 a $1 b"),
        ("ZREVRANGEBYLEX z + [b", "*2 $1 c $1 b"),
        ("ZCOUNT z 3 1", ":0"),
        ("ZCOUNT z ( 1e999", ":3"),
        ("ZLEXCOUNT z (a +", ":2"),
        ("ZREVRANGE z 0 1 REV", SYNTAX),
        ("ZCOUNT text nan 1", "-ERR min or max is not a float"),
        ("ZLEXCOUNT z a +", "-ERR min or max not valid string range item"),
    ];
    session().check(&cases);
}

#[test]
fn ranges_are_stored_and_removed() {
    let mut session = session();
    let cases = [
        ("ZRANGESTORE text z 0 1 REV", ":2"),
        ("ZRANGE text 0 -1", "*2 $1 b $1 c"),
        ("ZRANGESTORE text none 0 -1", ":0"),
        ("ZREMRANGEBYRANK z -1 -1", ":1"),
        ("ZREMRANGEBYSCORE z 5 6", ":0"),
        ("ZREMRANGEBYLEX z - +", ":2"),
    ];
    session.check(&cases);
    let events = ["zrangestore text", "del text", "zremrangebyrank z", "zremrangebylex z", "del z"];
    assert_eq!(session.events(), events);
}

#[test]
fn pops_take_from_the_first_existing_key() {
    let mut session = session();
    let cases = [
        ("ZPOPMIN z 0", "*0"),
        ("ZPOPMIN z -1", "-ERR value is out of range, must be positive"),
        ("BZPOPMIN none z text 0", "*3 $1 z $1 a $1 1"),
        ("ZMPOP 2 text z MIN", WRONG_TYPE),
        ("ZMPOP 2 z MIN", SYNTAX),
        ("ZMPOP 1 z MIN COUNT 0", "-ERR count should be greater than 0"),
        ("BZMPOP 0 2 none z MAX COUNT 5", "*2 $1 z *2 *2 $1 c $1 3 *2 $1 b $1 2"),
        ("BZPOPMAX z 0", "*-1"),
        ("ZPOPMAX z", "*0"),
    ];
    session.check(&cases);
    assert_eq!(session.events(), ["zpopmin z", "zpopmax z", "del z"]);
}

#[test]
fn set_operations_accept_plain_sets_and_weights() {
    let mut session = session();
    let cases = [
        ("ZUNION 2 z s WITHSCORES", "*8 $1 a $1 1 $1 d $1 1 $1 b $1 3 $1 c $1 3"),
        ("ZINTER 2 z s WEIGHTS 2 5 AGGREGATE MAX WITHSCORES", "*2 $1 b $1 5"),
        ("ZINTER 2 z s WEIGHTS inf -inf WITHSCORES", "*2 $1 b $1 0"),
        ("ZDIFF 3 z none s", "*2 $1 a $1 c"),
        ("ZINTERCARD 2 z z LIMIT 2", ":2"),
        ("ZDIFF 1 z WEIGHTS 1", SYNTAX),
        ("ZUNIONSTORE out 1 z WITHSCORES", SYNTAX),
        ("ZUNION 2 z text", WRONG_TYPE),
        ("ZINTER 0 z", "-ERR at least 1 input key is needed for 'zinter' command"),
        ("ZDIFFSTORE z 2 z s", ":2"),
        ("ZINTERSTORE z 2 z s", ":0"),
    ];
    session.check(&cases);
    assert_eq!(session.events(), ["zdiffstore z", "del z"]);
}

#[test]
fn resp3_nests_pairs_and_uses_doubles() {
    let mut session = session();
    session.resp3();
    let cases = [
        ("ZRANGE z 0 0 WITHSCORES", "*1 *2 $1 a ,1"),
        ("ZPOPMIN z", "*2 $1 a ,1"),
        ("ZPOPMAX z 1", "*1 *2 $1 c ,3"),
        ("ZRANDMEMBER z -2 WITHSCORES", "*2 *2 $1 b ,2 *2 $1 b ,2"),
        ("ZRANDMEMBER z 5", "*1 $1 b"),
        ("ZRANDMEMBER z", "$1 b"),
        ("ZSCAN z 0", "*2 $1 0 *2 $1 b $1 2"),
        ("ZSCORE z a", "_"),
    ];
    session.check(&cases);
}

#[test]
fn zscan_returns_every_surviving_member() {
    let mut session = Session::new();
    for index in 0..600 {
        session.run(&format!("ZADD z {index} keep{index} {index} drop{index}"));
    }
    let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
    for step in 0.. {
        let reply = session.run(&format!("ZSCAN z {cursor} MATCH keep* COUNT 7"));
        seen.extend(reply.split(' ').filter(|word| word.contains('p')).map(str::to_owned));
        cursor = reply.split(' ').nth(2).unwrap().to_owned();
        if cursor == "0" {
            assert!(step > 1);
            break;
        }
        session.run(&format!("ZREM z drop{}", step * 3));
    }
    assert_eq!(seen.len(), 600);
}

#[test]
fn zscan_returns_every_member_of_a_set_that_is_copied_in_another_order() {
    let mut session = Session::new();
    // A smaller set is returned in one step.
    (0..900).for_each(|index| drop(session.run(&format!("ZADD z -{index} member{index}"))));
    for copies_max in [1, usize::MAX] {
        let (mut cursor, mut seen) = ("0".to_owned(), BTreeSet::new());
        let has_ended = (0..30).any(|step| {
            let reply = session.run(&format!("ZSCAN z {cursor} COUNT 300"));
            seen.extend(reply.split(' ').filter(|word| word.contains('m')).map(str::to_owned));
            cursor = reply.split(' ').nth(2).unwrap().to_owned();
            if step < copies_max {
                session.run("ZRANGESTORE z z 0 -1");
            }
            cursor == "0"
        });
        assert_eq!((has_ended, seen.len()), (true, 900));
    }
}
