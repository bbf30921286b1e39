//! Transactions, blocking commands and pub/sub between the clients of two servers.

use weft_resp::Config;
use weft_test_support::wait_until;

use crate::common::{Client, Node, TIMEOUT};
use crate::pair::{both_ways, expect, pair, unread, write};

/// Sends a blocking command, and waits until `count` clients of the node are blocked.
fn block(node: &Node, command: &str, count: usize) -> Client {
    let mut client = node.client();
    client.send(format!("{command}\r\n").as_bytes()).expect("send");
    let line = format!("blocked_clients:{count}\r");
    wait_until("the client blocks", TIMEOUT, || node.client().run("INFO clients").contains(&line));
    client
}

#[test]
fn watch_aborts_only_after_a_change_on_any_server() {
    both_ways(|here, there| {
        let (mut client, mut other) = (here.client(), there.client());
        let increment = [("MULTI", "+OK"), ("INCR n", "+QUEUED")];
        expect(&mut client, &[("WATCH n list", "+OK")]);
        write(&mut other, "SET unwatched 1");
        expect(&mut client, &increment);
        expect(&mut client, &[("EXEC", "*1 :1"), ("WATCH n", "+OK"), ("WATCH list", "+OK")]);
        write(&mut other, "RPUSH list a");
        expect(&mut client, &increment);
        expect(&mut client, &[("EXEC", "*-1"), ("WATCH n", "+OK"), ("UNWATCH", "+OK")]);
        write(&mut other, "SET n 5");
        expect(&mut client, &increment);
        expect(&mut client, &[("EXEC", "*1 :6")]);
    });
}

#[test]
fn transaction_mixes_data_scripts_and_connection_commands() {
    both_ways(|here, _| {
        let mut client = here.client();
        let sha = client.run("SCRIPT LOAD 'return 7'")[4..].to_owned();
        client.run("MULTI");
        for command in ["SELECT 2", "CLIENT SETNAME x", "SET k v", "INCR k", "BLPOP none 0"] {
            assert_eq!(client.run(command), "+QUEUED");
        }
        client.run(&format!("EVALSHA {sha} 0"));
        let error = "-ERR value is not an integer or out of range";
        assert_eq!(client.run("EXEC"), format!("*6 +OK +OK +OK {error} *-1 :7"));
        expect(&mut client, &[("GET k", "$1 v"), ("CLIENT GETNAME", "$1 x"), ("MULTI", "+OK")]);
        client.run("DEL k");
        assert!(client.run("NOSUCH").starts_with("-ERR unknown command"));
        assert!(client.run("EXEC").starts_with("-EXECABORT"));
        assert_eq!(client.run("GET k"), "$1 v");
    });
}

#[test]
fn pipeline_keeps_its_order_across_writes_reads_and_errors() {
    both_ways(|here, _| {
        let mut client = here.client();
        client
            .send(b"SET a 1\r\nGET a\r\nGET\r\nINCR a\r\nSELECT 1\r\nGET a\r\nSET b 1\r\n*x\r\n")
            .unwrap();
        let replies: Vec<String> = (0..8).map(|_| client.reply()[..2].to_owned()).collect();
        assert_eq!(replies, ["+O", "$1", "-E", ":2", "+O", "$-", "+O", "-E"]);
        assert_eq!(client.read_to_end(), "");
    });
}

#[test]
fn blocked_clients_are_served_in_order_of_arrival() {
    both_ways(|here, there| {
        let mut first = block(here, "BLPOP other jobs 0", 1);
        let mut second = block(here, "BLPOP jobs 0", 2);
        write(&mut there.client(), "RPUSH jobs a b c");
        assert_eq!([first.reply(), second.reply()], ["*2 $4 jobs $1 a", "*2 $4 jobs $1 b"]);
        expect(&mut second, &[("LRANGE jobs 0 -1", "*1 $1 c"), ("BZPOPMIN none 0.01", "*-1")]);
    });
}

#[test]
fn subscribers_get_messages_and_keyspace_events_from_any_server() {
    let mut config = Config::default();
    config.keyspace_events = "Exg".parse().unwrap();
    let [leader, follower] = pair(&config);
    for (here, there) in [(&leader, &follower), (&follower, &leader)] {
        let (mut subscriber, mut publisher) = (here.client(), there.client());
        subscriber.run("SUBSCRIBE news");
        subscriber.run("PSUBSCRIBE __keyevent@0__:expired*");
        assert!(subscriber.run("GET k").starts_with("-ERR Can't execute 'get'"));
        assert_eq!(publisher.run("PUBLISH news one"), ":1");
        write(&mut publisher, "SPUBLISH news shard");
        assert_eq!(unread(&mut subscriber), ["*3 $7 message $4 news $3 one"]);
        assert_eq!(here.client().run("PUBLISH news two"), ":1");
        assert!(subscriber.reply().ends_with("two"));
        expect(&mut publisher, &[("SADD s a", ":1"), ("PEXPIRE s 20", ":1")]);
        assert!(subscriber.reply().ends_with("__keyevent@0__:expired $1 s"));
        // The next round must find neither this subscription nor an event still in flight.
        subscriber.run("UNSUBSCRIBE news");
        write(&mut leader.client(), "SET barrier 1");
    }
}

#[test]
fn write_is_refused_without_enough_replicas() {
    let mut config = Config::default();
    config.min_replicas_to_write = 1;
    let [leader, follower] = pair(&config);
    write(&mut follower.client(), "SET k v");
    pollster::block_on(follower.server.leave());
    let mut client = leader.client();
    wait_until("writes stop", TIMEOUT, || client.run("SET k v").starts_with("-NOREPLICAS"));
    assert_eq!(client.run("GET k"), "$1 v");
}
