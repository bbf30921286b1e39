//! Requests to a strong database that reach a limit or their deadline.

use std::time::Duration;

use super::super::cluster::Cluster;
use super::super::seconds;
use super::super::value::Value::Integer;
use super::settings;

#[test]
fn request_that_reaches_a_limit_has_no_effect() {
    let mut cluster = Cluster::strong(1, 1, settings(1));
    let id = cluster.connect_strong(cluster.agents()[0]);
    cluster.check(id, &[("MSET from 100", "OK"), ("SADD set a b", "2")]);
    for failure in [
        "string.rep('x', 1e9)",
        "redis.call('SETRANGE', 'to', 2e6, 'x')",
        "redis.call('SETRANGE', 'to', 6e5, 'x')",
        "redis.pcall('PUBLISH', 'news', 'moved')",
        "redis.call('KEYS', '*')",
        "redis.call('SET', ('k'):rep(2000), 1)",
        "for i = 1, 200 do redis.call('SET', i, 1) end",
    ] {
        let source =
            format!("redis.call('DECRBY', 'from', 30) redis.call('SPOP', 'set') {failure}");
        cluster.send_args(id, &["EVAL", &source, "0"]);
        assert!(cluster.reply(id).is_error("ERR"), "{failure}");
        cluster.check(id, &[("GET from", "100"), ("SCARD set", "2")]);
    }
    cluster.check(
        id,
        &[
            ("MULTI", "OK"),
            ("DECRBY from 30", "QUEUED"),
            ("SETRANGE to 2000000 x", "QUEUED"),
            ("EXEC", "EXECABORT"),
            ("GET from", "100"),
        ],
    );
}

#[test]
fn write_does_not_start_after_it_has_timed_out() {
    let mut cluster = Cluster::strong(2, 3, settings(1));
    let agents = cluster.agents();
    cluster.sim.stop_relaying(agents[2]);
    let (direct, mut delayed) = (cluster.connect_strong(agents[0]), 0);
    // One of these delays breaks the link between the read and the commit.
    for delay_us in (0..1_500).step_by(150) {
        let id = cluster.wait_for_group(agents[1]);
        cluster.check(id, &[("SET other 1", "OK")]);
        cluster.send(id, "SET flag old");
        cluster.run_for(Duration::from_micros(delay_us));
        cluster.cut(agents[1], agents[0], true);
        let is_unknown = cluster.reply(id).is_error("ERR contact with the leader was lost");
        delayed += u32::from(cluster.ask(direct, "DEL flag") == Integer(0) && is_unknown);
        cluster.sim.mend();
        cluster.run_for(seconds(5));
        assert_eq!(cluster.ask(direct, "EXISTS flag"), Integer(0), "after {delay_us} µs");
    }
    assert!(delayed > 0, "no commit was delayed");
}
