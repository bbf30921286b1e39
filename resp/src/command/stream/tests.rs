//! Tests of times, approximate trimming and limits, which the differential test cannot compare.

use crate::command::testing::{START_MS, Session};

#[test]
fn automatic_ids_follow_the_clock_and_never_go_back() {
    let mut session = Session::new();
    assert_eq!(session.run("XADD s * f v"), format!("$15 {START_MS}-0"));
    assert_eq!(session.run("XADD s MAXLEN 0 * f v"), format!("$15 {START_MS}-1"));
    assert_eq!(session.run("XADD s * f v"), format!("$15 {START_MS}-2"));
    session.advance_ms(1);
    assert_eq!(session.run("XADD s * f v"), format!("$15 {}-0", START_MS + 1));
    session.check(&[("XSETID s 9999999999999-5", "+OK"), ("XADD s * f v", "$15 9999999999999-6")]);
    assert!(session.run("XREAD STREAMS s +").starts_with("*1 *2 $1 s *1 *2 $15 9999999999999-6"));
}

#[test]
fn entries_are_claimed_only_after_their_idle_time() {
    let mut session = Session::new();
    for line in ["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a STREAMS s >"] {
        session.run(line);
    }
    session.advance_ms(500);
    session.check(&[
        ("XPENDING s g - + 9", "*1 *4 $3 1-0 $1 a :500 :1"),
        ("XINFO CONSUMERS s g", "*1 *8 $4 name $1 a $7 pending :1 $4 idle :500 $8 inactive :500"),
        ("XCLAIM s g b 501 1 JUSTID", "*0"),
        ("XAUTOCLAIM s g b 500 0 JUSTID", "*3 $3 0-0 *1 $3 1-0 *0"),
        ("XPENDING s g - + 9", "*1 *4 $3 1-0 $1 b :0 :1"),
    ]);
}

#[test]
fn approximate_trimming_removes_whole_runs() {
    let mut session = Session::new();
    (0..450).for_each(|_| drop(session.run("XADD s * f v")));
    session.check(&[
        ("XTRIM s MAXLEN ~ 400", ":0"),
        ("XTRIM s MAXLEN ~ 0 LIMIT 150", ":100"),
        ("XTRIM s MAXLEN ~ 100", ":200"),
        ("XTRIM s MAXLEN ~ 0", ":150"),
    ]);
    (0..9).for_each(|_| drop(session.run(&format!("XADD s MAXLEN ~ 2 * f {}", "x".repeat(5_000)))));
    assert_eq!(session.run("XLEN s"), ":2");
}

#[test]
fn backlog_beyond_the_output_limit_is_delivered_in_turns() {
    let mut session = Session::new();
    session.config.max_output_bytes = 5_000;
    session.run("XGROUP CREATE s g 0 MKSTREAM");
    (0..9).for_each(|_| drop(session.run(&format!("XADD s * f {}", "x".repeat(1_000)))));
    for count in [2, 2, 2, 2, 1] {
        let reply = session.run("XREADGROUP GROUP g a STREAMS s >");
        assert!(reply.starts_with(&format!("*1 *2 $1 s *{count} ")));
    }
}
