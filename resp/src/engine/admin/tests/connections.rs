//! Tests of `HELLO`, `AUTH`, `RESET`, `QUIT`, `CLIENT` and `ACL`.

use std::time::Duration;

use crate::acl::Users;
use crate::config::Config;
use crate::engine::admin::users::unknown_commands;
use crate::engine::testing::Fleet;

const USERS: &str = "user default on >secret ~* &* +@all
                     user web on >w ~web:* +@all -@dangerous +config|get
                     user ops on >o +@admin -client|kill";

#[test]
fn hello_selects_the_protocol_and_claims_redis_7_4() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.check(client, &[
        ("HELLO", "*16 $6 server $5 redis $7 version $5 7.4.0 $5 proto :2 $2 id :1 $4 mode $10 standalone $4 role $6 master $7 modules *0 $12 weft_version"),
        ("hello 3 setname web", "%8 $6 server $5 redis $7 version $5 7.4.0 $5 proto :3"),
        ("HELLO", "%8"),
        ("CLIENT GETNAME", "$3 web"),
        ("HELLO 4", "-NOPROTO unsupported protocol version"),
        ("HELLO x", "-ERR Protocol version is not an integer or out of range"),
        ("HELLO 2 AUTH default", "-ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 2 SETNAME 'a b'", "-ERR Client names cannot contain spaces"),
        ("HELLO 2 SETNAME other AUTH nobody x", "-WRONGPASS"),
        ("CLIENT GETNAME;HELLO", "$3 web %8"),
        ("HELLO 2 AUTH default anything", "*16"),
        ("AUTH anything", "-ERR AUTH <password> called without any password configured"),
    ]);
}

#[test]
fn auth_is_required_before_other_commands() {
    let mut fleet = Fleet::with_users(USERS);
    let client = fleet.connect();
    fleet.check(
        client,
        &[
            ("GET k", "-NOAUTH Authentication required."),
            ("CLIENT ID", "-NOAUTH"),
            ("INFO", "-NOAUTH"),
            ("HELLO 3", "-NOAUTH HELLO must be called"),
            ("AUTH wrong", "-WRONGPASS invalid username-password pair or user is disabled."),
            ("AUTH web secret", "-WRONGPASS"),
            ("AUTH a b c", "-ERR syntax error"),
            ("PING", "-NOAUTH"),
            ("AUTH secret;ACL WHOAMI", "+OK $7 default"),
            ("HELLO 3 AUTH web w", "%8"),
            ("AUTH ops wrong", "-WRONGPASS"),
            ("ACL WHOAMI;GET web:1", "$3 web _"),
            ("GET k", "-NOPERM"),
            ("RESET;PING", "+RESET -NOAUTH"),
        ],
    );
}

#[test]
fn subcommands_have_their_own_permissions() {
    let mut fleet = Fleet::with_users(USERS);
    let client = fleet.connect();
    fleet.check(
        client,
        &[
            ("AUTH web w;CLIENT ID", "+OK :1"),
            (
                "CLIENT KILL ID 9",
                "-NOPERM this user has no permissions to run the 'client|kill' command",
            ),
            ("CONFIG GET timeout", "*2"),
            ("CONFIG SET maxclients 1", "-NOPERM"),
            ("ACL USERS", "-NOPERM"),
            ("WEFT.INVALIDATE users a", "-NOPERM"),
            ("MULTI;CONFIG RESETSTAT", "+OK -NOPERM"),
            ("EXEC", "-EXECABORT"),
            ("AUTH ops o;ACL USERS", "+OK *3 $7 default $3 ops $3 web"),
            ("CLIENT UNBLOCK 9", ":0"),
            ("CLIENT KILL ID 9", "-NOPERM"),
            ("CLIENT ID", "-NOPERM"),
        ],
    );
}

#[test]
fn acl_cat_lists_categories_and_their_commands() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.check_words(client, "ACL CAT", "*21 read sortedset");
    fleet.check_words(client, "ACL CAT Dangerous", "flushall config|set info");
    fleet.check(
        client,
        &[
            ("ACL CAT geo", "*0"),
            ("ACL CAT x", "-ERR Unknown category 'x'"),
            ("ACL CAT a b", "-ERR unknown subcommand or wrong number of arguments for 'CAT'"),
            ("ACL SETUSER a", "-ERR unknown subcommand 'SETUSER'. Try ACL HELP."),
        ],
    );
}

#[test]
fn misspelt_commands_in_the_users_file_are_found() {
    let users = Users::parse(
        "user a on >x +@all -flushal -GET -Config -config|sett -client|KILL +select|0",
    );
    let unknown: Vec<_> = unknown_commands(&users.unwrap()).map(|(_, rule)| rule).collect();
    assert_eq!(unknown, ["flushal", "config|sett"]);
}

#[test]
fn reset_restores_a_new_connection() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.run(client, "HELLO 3 SETNAME a;SELECT 2;CLIENT TRACKING ON;CLIENT NO-TOUCH ON;CLIENT NO-EVICT ON;SUBSCRIBE c");
    fleet.check_words(client, "CLIENT INFO", "name=a db=2 flags=PteT sub=1 redir=0 resp=3");
    fleet.check(client, &[("CLIENT REPLY OFF;MULTI;RESET", "+RESET")]);
    fleet.check_words(client, "CLIENT INFO", "name= db=0 flags=N sub=0 multi=-1 redir=-1 resp=2");
}

#[test]
fn quit_replies_and_ignores_later_commands() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    assert_eq!(fleet.run(client, "QUIT;PING"), "+OK");
    assert!(fleet.is_closed(client));
}

#[test]
fn client_labels_are_validated_and_listed() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.check(
        client,
        &[
            ("CLIENT SETNAME a;CLIENT SETNAME '';CLIENT GETNAME", "+OK +OK $-1"),
            ("CLIENT SETNAME \"a\\n\"", "-ERR Client names cannot contain"),
            (
                &format!("CLIENT SETNAME {}", "a".repeat(1_025)),
                "-ERR Client names cannot exceed 1024",
            ),
            ("CLIENT SETINFO LIB-NAME redis-py;client setinfo lib-ver 5.3", "+OK +OK"),
            ("CLIENT SETINFO lib-name 'a b'", "-ERR lib-name cannot contain"),
            ("CLIENT SETINFO x y", "-ERR Unrecognized option 'x'"),
            ("CLIENT", "-ERR wrong number of arguments for 'client' command"),
            ("CLIENT ID x", "-ERR wrong number of arguments for 'client|id' command"),
            ("CLIENT MAINT_NOTIFICATIONS ON", "-ERR unknown subcommand 'MAINT_NOTIFICATIONS'"),
            (
                "CLIENT HELP",
                "*31 +CLIENT <subcommand> [<arg> ...]. Subcommands are: +ID +    Return",
            ),
        ],
    );
    fleet.run_for(Duration::from_secs(2));
    let expected = "id=1 addr=127.0.0.1:1001 laddr=127.0.0.1:6380 age=2 idle=0 cmd=client|info user=default lib-name=redis-py lib-ver=5.3";
    fleet.check_words(client, "CLIENT INFO", expected);
}

#[test]
fn client_list_filters_by_type_and_id() {
    let mut fleet = Fleet::single();
    let [admin, subscriber, queueing] = [(); 3].map(|()| fleet.connect());
    fleet.run(subscriber, "PSUBSCRIBE a*");
    fleet.run(queueing, "MULTI;PING");
    for (filter, expected) in [
        ("", "1 2 3"),
        ("TYPE pubsub", "2"),
        ("TYPE normal", "1 3"),
        ("TYPE replica", ""),
        ("ID 3 9 1", "1 3"),
    ] {
        let reply = fleet.run(admin, &format!("CLIENT LIST {filter}"));
        let ids: Vec<_> =
            reply.split_whitespace().filter_map(|word| word.strip_prefix("id=")).collect();
        assert_eq!(ids.join(" "), expected, "{filter}");
    }
    fleet.check_words(admin, "CLIENT LIST ID 3", "flags=x multi=1");
    fleet.check(
        admin,
        &[
            ("CLIENT LIST TYPE x", "-ERR Unknown client type 'x'"),
            ("CLIENT LIST ID x", "-ERR Invalid client ID"),
            ("CLIENT LIST ID", "-ERR syntax error"),
        ],
    );
}

#[test]
fn client_kill_closes_connections_that_match_every_filter() {
    let mut fleet = Fleet::with_users(USERS);
    let old = fleet.connect();
    fleet.run_for(Duration::from_secs(3));
    let [admin, by_addr, by_id, by_user, by_type] = [(); 5].map(|()| fleet.connect());
    fleet.run(admin, "AUTH secret");
    fleet.run(by_user, "AUTH web w");
    fleet.run(by_type, "AUTH secret;SUBSCRIBE c");
    fleet.check(
        admin,
        &[
            ("CLIENT KILL 127.0.0.1:9", "-ERR No such client"),
            ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL USER x", "-ERR No such user 'x'"),
            ("CLIENT KILL ID 4 SKIPME", "-ERR syntax error"),
            ("CLIENT KILL ID 4 USER web", ":0"),
            ("CLIENT KILL LADDR 127.0.0.1:6380 ID 2", ":0"),
        ],
    );
    for (target, filter, reply) in [
        (old, "MAXAGE 2", ":1"),
        (by_addr, "127.0.0.1:1003", "+OK"),
        (by_id, "ID 4", ":1"),
        (by_user, "USER web", ":1"),
        (by_type, "TYPE pubsub", ":1"),
        (admin, "LADDR 127.0.0.1:6380 SKIPME no", ":1"),
    ] {
        assert!(!fleet.is_closed(target), "{filter}");
        assert_eq!(fleet.run(admin, &format!("CLIENT KILL {filter}")), reply, "{filter}");
        assert!(fleet.is_closed(target), "{filter}");
    }
}

#[test]
fn client_reply_suppresses_replies() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    for (commands, expected) in [
        ("CLIENT REPLY SKIP;ECHO a;ECHO b", "$1 b"),
        ("CLIENT REPLY SKIP;CLIENT REPLY SKIP;ECHO a;ECHO b", "$1 b"),
        ("CLIENT REPLY OFF;ECHO a;NOPE;CLIENT REPLY SKIP;ECHO b;ECHO c;CLIENT REPLY ON", "+OK"),
        ("CLIENT REPLY x", "-ERR syntax error"),
        ("MULTI;CLIENT REPLY OFF;DISCARD", "+OK -ERR Command not allowed inside a transaction +OK"),
    ] {
        assert_eq!(fleet.run(client, commands), expected, "{commands}");
    }
}

#[test]
fn client_unblock_ends_blocking_pops_and_waits() {
    let mut fleet = Fleet::single();
    let [admin, blocked] = [(); 2].map(|()| fleet.connect());
    let error = "-UNBLOCKED client unblocked via CLIENT UNBLOCK";
    for (command, reason, expected) in [
        ("BLPOP l 0", "", "*-1"),
        ("BLPOP l 0", "ERROR", error),
        ("WAIT 1 0", "TIMEOUT", ":0"),
        ("WAIT 1 0", "ERROR", error),
    ] {
        fleet.send(blocked, &format!("{command};PING"));
        fleet.check_words(admin, "CLIENT LIST ID 2", "flags=b");
        fleet.check_words(admin, "INFO clients", "blocked_clients:1");
        assert_eq!(fleet.run(admin, &format!("CLIENT UNBLOCK 2 {reason}")), ":1");
        assert_eq!(fleet.read(blocked), format!("{expected} +PONG"));
    }
    fleet.check(
        admin,
        &[("CLIENT UNBLOCK 2", ":0"), ("CLIENT UNBLOCK 2 x", "-ERR CLIENT UNBLOCK reason")],
    );
}

#[test]
fn client_no_touch_leaves_the_idle_time() {
    let mut fleet = Fleet::single();
    let client = fleet.connect();
    fleet.run(client, "SET k v");
    fleet.run_for(Duration::from_secs(3));
    fleet.run(client, "CLIENT NO-TOUCH ON;GET k");
    assert!(fleet.engines[0].keyspace.idle_ms(b"k").unwrap() >= 2_000);
    fleet.run(client, "TOUCH k");
    assert!(fleet.engines[0].keyspace.idle_ms(b"k").unwrap() < 2_000);
}

#[test]
fn client_no_evict_is_closed_last() {
    let mut fleet = Fleet::new(1, &Config { max_buffer_bytes: 50_000, ..Config::default() });
    let [protected, other] = [(); 2].map(|()| fleet.connect());
    fleet.run(protected, "CLIENT NO-EVICT ON");
    fleet.engines[0].receive(protected.1, &[b'a'; 40_000]);
    fleet.engines[0].receive(other.1, &[b'a'; 20_000]);
    assert!(fleet.is_closed(other) && !fleet.is_closed(protected));
    fleet.engines[0].receive(protected.1, &[b'a'; 20_000]);
    assert!(fleet.is_closed(protected));
}
