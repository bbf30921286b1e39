//! `[[sink]]` tables: validation, delivery, failover and diagnostics.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use redis::{Commands as _, Connection};
use serde_json::Value;
use tempfile::NamedTempFile;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until};

use super::{SECRET, client, has_finding, status, weft_with};
use crate::agents::Agent;
use crate::support::{NAMESPACE, TIMEOUT, loopback_agent, publish, wait_for_agreement};

const KEYS: usize = 3_000;

fn table(name: &str, url: &str, rest: &str) -> String {
    format!("[[sink]]\nname = \"{name}\"\nnamespace = \"{NAMESPACE}\"\nurl = \"{url}\"\n{rest}\n")
}

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a file");
    fs::write(&file, text).expect("write the file");
    file
}

fn start(name: &str, config: &NamedTempFile, seed: Option<&Agent>) -> Agent {
    let spec = loopback_agent(name).with("--config", config.path().display());
    Agent::start(seed.iter().fold(spec, |spec, seed| spec.with("--seed", seed.mesh())))
}

fn sink(agent: &Agent) -> Value {
    status(agent)["sinks"][0].take()
}

fn connect(server: &Server) -> Connection {
    let client = redis::Client::open(format!("redis://:{SECRET}@{}", server.addr()));
    client.and_then(|client| client.get_connection()).expect("connect to Redis")
}

fn keys(redis: &mut Connection, pattern: &str) -> usize {
    redis.keys::<_, Vec<String>>(pattern).expect("list the keys").len()
}

#[test]
#[ignore = "needs redis-server"]
fn redis_sink_survives_a_kill_of_its_agent_mid_stream() {
    let server = Server::redis(&["--requirepass", SECRET]);
    let mut redis = connect(&server);
    for stem in ["app:before", "app:during", "app:after", "app:kept", "before"] {
        let pairs = Vec::from_iter((0..KEYS).map(|n| (format!("{stem}-{n}"), n)));
        redis.mset::<_, _, ()>(&pairs).expect("store the keys");
    }
    let url = format!("redis://:{SECRET}@{}", server.addr());
    let config = file(&table("app", &url, "prefix = \"app:\""));
    let first = start("a", &config, None);
    let (second, third) = (start("b", &config, Some(&first)), start("c", &config, Some(&first)));
    let agents = [first, second, third];
    wait_for_agreement(&agents);
    wait_until("the oldest agent delivers", TIMEOUT, || {
        agents.iter().all(|agent| sink(agent)["elected"] == "a")
            && agents.each_ref().map(|agent| sink(agent)["active"] == true) == [true, false, false]
    });
    let [first, second, writer] = agents;
    publish(&writer, "before", KEYS);
    wait_until("the first keys are deleted", TIMEOUT, || keys(&mut redis, "app:before-*") == 0);

    // Paused writes leave the agent with a batch in flight when it is killed.
    let pause = redis::cmd("CLIENT").arg("PAUSE").arg(600_000).arg("WRITE").exec(&mut redis);
    pause.expect("pause writes");
    publish(&writer, "during", KEYS);
    wait_until("a batch is in flight", TIMEOUT, || sink(&first)["pending"].as_u64() > Some(0));
    first.kill();
    publish(&writer, "after", KEYS);
    assert_eq!(keys(&mut redis, "app:during-*"), KEYS);
    redis::cmd("CLIENT").arg("UNPAUSE").exec(&mut redis).expect("resume writes");

    wait_until("the successor deletes the rest", TIMEOUT, || keys(&mut redis, "app:*") <= KEYS);
    assert_eq!((keys(&mut redis, "app:kept-*"), keys(&mut redis, "before-*")), (KEYS, KEYS));
    assert!(sink(&second)["active"] == true && sink(&second)["gaps"] == 0, "{}", sink(&second));
    wait_until("the metric counts the keys", TIMEOUT, || {
        second.metric("weft_sink_delivered_total").expect("metrics") >= 2.0 * KEYS as f64
    });

    assert_eq!(client(&second, &["leave"]).0, 0);
    assert!(second.wait_for_exit(TIMEOUT).success());
    publish(&writer, "kept", KEYS);
    wait_until("the last agent takes over", TIMEOUT, || keys(&mut redis, "app:*") == 0);
    assert_eq!(sink(&writer)["gaps"], 0);
}

#[test]
#[ignore = "needs redis-server"]
fn new_agent_delivers_a_long_backlog_from_the_logs_of_its_peers() {
    // A joining peer without a sink skips a stream of more than 4,096 records.
    const BACKLOG: usize = 5_000;
    let server = Server::redis(&["--requirepass", SECRET]);
    let mut redis = connect(&server);
    let pairs = Vec::from_iter((0..BACKLOG).map(|n| (format!("key-{n}"), n)));
    redis.mset::<_, _, ()>(&pairs).expect("store the keys");
    let writer = Agent::start(loopback_agent("writer"));
    let mut arguments = vec!["invalidate", "-n", NAMESPACE, "--full-keys"];
    arguments.extend(pairs.iter().map(|(key, _)| key.as_str()));
    assert_eq!(client(&writer, &arguments).0, 0);

    let config = file(&table("app", &format!("redis://:{SECRET}@{}", server.addr()), ""));
    let _agent = start("a", &config, Some(&writer));
    wait_until("the backlog is delivered", TIMEOUT, || keys(&mut redis, "key-*") == 0);
}

#[test]
#[ignore = "needs redis-server"]
fn failures_and_gaps_appear_in_every_diagnostic() {
    let server = Server::redis(&["--requirepass", "another"]);
    let config = file(&table("app", &format!("redis://:{SECRET}@{}", server.addr()), ""));
    let agent = start("a", &config, None);
    let writer = Agent::start(loopback_agent("b").with("--seed", agent.mesh()));
    let agents = [agent, writer];
    wait_for_agreement(&agents);
    let [agent, writer] = &agents;
    wait_until("the sink starts", TIMEOUT, || sink(agent)["active"] == true);
    wait_until("keys are requested", TIMEOUT, || status(writer)["requested_keys"][0] == NAMESPACE);
    assert_eq!(client(writer, &["invalidate", "-n", NAMESPACE, "k"]).0, 0);
    wait_until("the sink fails", TIMEOUT, || has_finding(agent, "sink_failing"));
    assert_eq!(agent.metric("weft_sink_failing").expect("metrics") as u64, 1);
    let line = format!("sink          app: {NAMESPACE} to redis://{}, failing", server.addr());
    assert!(client(agent, &["status"]).1.contains(&line));
    for (args, expected) in [(&["doctor"][..], "password"), (&["top", "--once"], "sink app")] {
        let (_, text) = client(writer, args);
        assert!(text.contains(expected), "{text}");
    }

    let mut redis = redis::Client::open(format!("redis://:another@{}", server.addr())).unwrap();
    redis::cmd("CONFIG").arg(&["SET", "requirepass", SECRET]).exec(&mut redis).unwrap();
    wait_until("the sink recovers", TIMEOUT, || sink(agent)["delivered"] == 1);
    assert!(!has_finding(agent, "sink_failing") && sink(agent)["gaps"] == 0);
    assert_eq!(client(writer, &["invalidate", "-n", NAMESPACE, "--tag", "t"]).0, 0);
    wait_until("a tag is a gap", TIMEOUT, || has_finding(agent, "sink_gap"));
    assert_eq!(agent.metric("weft_sink_gaps_total").expect("metrics") as u64, 1);
    assert!(!agent.log().contains(SECRET), "{}", agent.log());
}

#[test]
#[ignore = "needs redis-server"]
fn backlog_survives_a_restart_of_every_agent_or_fails_the_exit() {
    let server = Server::redis(&["--requirepass", SECRET, "--user", "sink", "off", "nopass"]);
    let mut redis = connect(&server);
    redis.mset::<_, _, ()>(&Vec::from_iter((0..500).map(|n| (format!("key-{n}"), n)))).unwrap();
    let app = table("app", &format!("redis://sink:any@{}", server.addr()), "");
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [a, b] =
        directories.each_ref().map(|it| file(&format!("replicated-dir = {:?}\n{app}", it.path())));
    let leave_with_backlog = |agent: Agent| {
        publish(&agent, "key", 500);
        wait_until("the keys wait", TIMEOUT, || sink(&agent)["pending"] == 500);
        let (_, message) = client(&agent, &["leave"]);
        (agent.wait_for_exit(TIMEOUT).success(), message)
    };
    let (is_success, message) = leave_with_backlog(start("a", &file(&app), None));
    assert!(!is_success && message.contains("500 changes that the sink app"), "{message}");
    assert!(leave_with_backlog(start("a", &a, None)).0);

    // The agent with the backlog is not the one that is elected.
    redis::cmd("ACL").arg(&["SETUSER", "sink", "on", "~*", "+unlink"]).exec(&mut redis).unwrap();
    let elected = start("b", &b, None);
    wait_until("the sink starts", TIMEOUT, || sink(&elected)["active"] == true);
    let _standby = start("a", &a, Some(&elected));
    wait_until("the backlog is delivered", TIMEOUT, || keys(&mut redis, "key-*") == 0);
    wait_until("the downtime is a gap", TIMEOUT, || has_finding(&elected, "sink_gap"));
}

#[test]
#[ignore = "needs redis-server"]
fn any_candidate_lists_skips_and_retries_what_is_set_aside() {
    let rule = format!("--requirepass {SECRET} --user sink on nopass ~page* +unlink");
    let server = Server::redis(&Vec::from_iter(rule.split(' ')));
    let (mut redis, names) = (connect(&server), ["skipped", "retried\x1b[2J", "page"]);
    redis.mset::<_, _, ()>(&names.map(|name| (name, 1))).unwrap();
    let config = file(&table("app", &format!("redis://sink:any@{}", server.addr()), ""));
    let first = start("a", &config, None);
    let standby = start("b", &config, Some(&first));
    wait_until("b stands by", TIMEOUT, || sink(&standby)["elected"] == "a");
    first.invalidate(NAMESPACE, &names).unwrap();
    let wait_for = |count: u64| {
        wait_until("both agree", TIMEOUT, || {
            [&first, &standby].iter().all(|agent| sink(agent)["set_aside"] == count)
        })
    };
    wait_for(2);
    let (_, list) = client(&standby, &["sink", "list", "app"]);
    assert!(
        list.contains("retried") && list.contains("NOPERM") && !list.contains('\x1b'),
        "{list}"
    );
    assert!(client(&standby, &["sink", "list", "cdn"]).1.contains("has no sink"));
    assert_eq!(client(&standby, &["sink", "skip", "app", "unknown"]).0, 1);
    assert_eq!(client(&standby, &["sink", "skip", "app", "skipped"]).0, 0);
    wait_for(1);
    redis::cmd("ACL").arg(&["SETUSER", "sink", "~retried*"]).exec(&mut redis).unwrap();
    assert_eq!(client(&standby, &["sink", "retry", "app"]).0, 0);
    wait_for(0);
    assert_eq!(redis.keys::<_, Vec<String>>("*").unwrap(), ["skipped"]);
}

#[test]
fn http_sink_sends_its_headers_and_reload_reports_changes() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/purge/{{key}}?token={SECRET}", listener.local_addr().unwrap());
    let header = file(&format!("Bearer {SECRET}\n"));
    let rest = format!(
        "method = \"PURGE\"\nprefix = \"p-\"\nheaders = {{ X-Token = \"{SECRET}\" }}\n\
         header-files.Authorization = {:?}",
        header.path()
    );
    let text = table("cdn", &url, &rest);
    let config = file(&text);
    let agent = start("a", &config, None);
    wait_until("the sink starts", TIMEOUT, || sink(&agent)["active"] == true);
    agent.invalidate(NAMESPACE, &["k"]).unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut accepted = None;
    wait_until("the sink connects", TIMEOUT, || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });
    let (mut stream, _) = accepted.unwrap();
    // On macOS, an accepted socket inherits the listener's mode.
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let request = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
    assert_eq!(request[0], format!("PURGE /purge/p-k?token={SECRET} HTTP/1.1"));
    for line in [format!("x-token: {SECRET}"), format!("authorization: Bearer {SECRET}")] {
        assert!(request.contains(&line), "{request:?}");
    }

    let needs_restart = || client(&agent, &["reload"]).1.contains("restart required: sink");
    fs::write(&config, format!("# Moves the table.\n{text}")).unwrap();
    assert!(!needs_restart());
    for changed in
        [text.replace("token=", "t="), text.replace("Token = \"", "Token = \"x"), String::new()]
    {
        fs::write(&config, changed).unwrap();
        assert!(needs_restart());
    }
    fs::write(&config, &text).unwrap();
    fs::write(&header, "Bearer another").unwrap();
    assert!(!needs_restart());
    fs::write(&config, text.replace("PURGE", "two words")).unwrap();
    assert_eq!(client(&agent, &["reload"]).0, 78);
    assert!(!(client(&agent, &["status", "-o", "json"]).1 + &agent.log()).contains(SECRET));
}

/// Returns a file with the sink `cdn`, whose target is down.
fn idle_sink() -> NamedTempFile {
    file(&table("cdn", &format!("http://{}/{{key}}", ports::reserve()), ""))
}

fn start_plain(name: &str, seed: &Agent) -> Agent {
    Agent::start(loopback_agent(name).with("--seed", seed.mesh()))
}

/// Stops the only candidate of a sink, and returns the agent that remains.
fn stop_only_candidate(config: &NamedTempFile) -> Agent {
    let candidate = start("a", config, None);
    wait_until("the sink starts", TIMEOUT, || sink(&candidate)["active"] == true);
    let other = start_plain("b", &candidate);
    wait_until("the other agent knows the sink", TIMEOUT, || {
        other.log().contains("monitoring a sink")
    });
    assert!(!has_finding(&other, "sink_no_candidate"));
    assert!(client(&other, &["sink", "dismiss", "cdn"]).1.contains("has no sink"));
    assert!(candidate.terminate(TIMEOUT).success());
    wait_until("the sink is missed", TIMEOUT, || has_finding(&other, "sink_no_candidate"));
    other
}

#[test]
fn sink_without_a_candidate_is_reported_until_it_is_retired() {
    const SAMPLE: &str = "weft_sink_active{sink=\"cdn\"} 0";
    let other = stop_only_candidate(&idle_sink());
    for command in ["doctor", "status"] {
        let (_, report) = client(&other, &[command]);
        assert!(report.contains("sink cdn: no peer"), "{report}");
    }
    let later = start_plain("c", &other);
    wait_until("a new agent misses it too", TIMEOUT, || has_finding(&later, "sink_no_candidate"));
    assert!(later.get("/metrics").unwrap().contains(SAMPLE));

    assert_eq!(client(&later, &["sink", "dismiss", "cdn"]), (0, "1 dismissed\n".to_owned()));
    for agent in [&other, &later] {
        wait_until("the sink is retired", TIMEOUT, || !has_finding(agent, "sink_no_candidate"));
        assert!(!agent.get("/metrics").unwrap().contains(SAMPLE));
    }
}

#[test]
fn sink_without_a_candidate_is_reported_after_the_whole_mesh_restarts() {
    let (config, directory) = (idle_sink(), tempfile::tempdir().unwrap());
    let candidate = start("a", &config, None);
    let spec = || loopback_agent("b").with("--replicated-dir", directory.path().display());
    let other = Agent::start(spec().with("--seed", candidate.mesh()));
    wait_until("the agent knows the sink", TIMEOUT, || other.log().contains("monitoring a sink"));
    drop((other.kill(), candidate.kill()));

    let other = Agent::start(spec());
    let later = start_plain("c", &other);
    for agent in [&other, &later] {
        wait_until("the sink is missed", TIMEOUT, || has_finding(agent, "sink_no_candidate"));
    }
    let candidate = start("a", &config, Some(&other));
    wait_until("the downtime is a gap", TIMEOUT, || has_finding(&candidate, "sink_gap"));
}

#[test]
fn candidate_that_returns_without_its_directory_reports_a_gap() {
    let config = idle_sink();
    let other = stop_only_candidate(&config);
    // The agent that logged the cursor is replaced too.
    let later = start_plain("c", &other);
    wait_until("a new agent misses it too", TIMEOUT, || has_finding(&later, "sink_no_candidate"));
    assert!(other.terminate(TIMEOUT).success());
    let candidate = start("a", &config, Some(&later));
    wait_until("the downtime is a gap", TIMEOUT, || has_finding(&candidate, "sink_gap"));
    assert!(!has_finding(&candidate, "sink_no_cursor"));
    wait_until("the sink is back", TIMEOUT, || !has_finding(&later, "sink_no_candidate"));
}

#[test]
fn skip_fails_until_the_sink_has_restored_its_keys() {
    let config = idle_sink();
    let spec = loopback_agent("a").with("--config", config.path().display());
    let agent = Agent::start(spec.with("--min-members", 2));
    let (code, message) = client(&agent, &["sink", "skip", "cdn", "--all"]);
    assert!(code != 0 && message.contains("is not running"), "{message}");
}

#[test]
fn candidates_compare_http_paths_without_showing_them() {
    let server = ports::reserve();
    let [old, new, host] = [("old", ""), ("new", ""), ("old", "headers.Host = 'shop.example'")]
        .map(|(path, rest)| {
            file(&table("cdn", &format!("http://{server}/{SECRET}/{path}/{{key}}"), rest))
        });
    let first = start("a", &old, None);
    wait_until("the sink starts", TIMEOUT, || sink(&first)["active"] == true);
    let [second, third, same] =
        [("b", &new), ("c", &host), ("d", &old)].map(|(name, it)| start(name, it, Some(&first)));
    for agent in [&second, &third] {
        wait_until("the targets differ", TIMEOUT, || has_finding(agent, "sink_targets_differ"));
    }
    wait_until("the last stands by", TIMEOUT, || sink(&same)["elected"] == "a");
    assert!(!has_finding(&same, "sink_targets_differ"));
    assert!(first.terminate(TIMEOUT).success());
    wait_until("the takeover is a gap", TIMEOUT, || has_finding(&second, "sink_gap"));
    wait_until("the path has changed", TIMEOUT, || has_finding(&same, "sink_targets_differ"));
    assert!(!second.log().contains(SECRET));
}

#[test]
#[ignore = "needs redis-server"]
fn redis_sinks_work_without_info_and_warn_once() {
    for (scheme, query, rule, warnings) in [
        ("redis", "", "~* +unlink +scan", 1),
        ("redis+streams", "?stream=feed", "~feed +xadd", 1),
        ("redis", "", "~* +unlink +scan +info", 0),
    ] {
        let server =
            Server::redis(&Vec::from_iter(format!("--user sink on nopass {rule}").split(' ')));
        let config =
            file(&table("app", &format!("{scheme}://sink:any@{}{query}", server.addr()), ""));
        let agent = start("a", &config, None);
        for count in 1..=3 {
            agent.invalidate(NAMESPACE, &[&count.to_string()]).unwrap();
            wait_until("it delivers", TIMEOUT, || {
                sink(&agent)["delivered"].as_u64() >= Some(count)
            });
        }
        wait_until("it warns", TIMEOUT, || agent.log().matches("+info").count() == warnings);
        assert_eq!(sink(&agent)["failures"], 0);
    }
}

#[test]
fn namespace_that_looks_like_a_list_or_pattern_gets_advice() {
    let app = table("app", "redis://127.0.0.1:1", "");
    for (value, expected_code, advice) in [
        ("'users,pages'", 0, "one [[sink]] table for each"),
        ("'users;pages'", 0, "one [[sink]] table for each"),
        ("'*'", 0, "one [[sink]] table for each"),
        ("'users, pages'", 78, "one [[sink]] table for each"),
        ("['users', 'pages']", 78, "one [[sink]] table for each"),
        ("'users'\nprefix = 'site:*'", 0, "omit the `*`"),
    ] {
        let config = file(&app.replace(&format!("\"{NAMESPACE}\""), value));
        let (code, message) = weft_with(&["config", "check", config.path().to_str().unwrap()], &[]);
        assert!(code == expected_code && message.contains(advice), "{value}: {message}");
    }
}

#[test]
fn every_kind_of_sink_is_accepted_and_printed_without_secrets() {
    let header = file(SECRET);
    let public = [
        table("a", "redis://127.0.0.1:1/2", "prefix = \"p:\"\non-gap = \"clear\""),
        table("b", "memcached://127.0.0.1:1", "second-delete = \"2s\""),
        table("c", "redis+streams://127.0.0.1:1?stream=events&maxlen=9", ""),
        table("d", "nats://127.0.0.1:1?stream=events", ""),
    ];
    let http = format!(
        "prefix-url = \"http://127.0.0.1:1/{SECRET}/{{prefix}}\"\nconcurrency = 2\n\
         headers.X-Token = \"{SECRET}\"\nheader-files.Authorization = {:?}",
        header.path()
    );
    let secret = [
        table("e", &format!("s3://id:{SECRET}@127.0.0.1:1/bucket?region=local"), ""),
        table("f", &format!("http://127.0.0.1:1/{SECRET}/{{key}}"), &http),
    ];
    let print = |text: &str| {
        let config = file(text);
        let path = config.path().to_str().expect("UTF-8");
        let (code, message) = weft_with(&["config", "check", path], &[]);
        assert_eq!(code, 0, "{message}");
        weft_with(&["config", "print", "-c", path], &[]).1
    };
    let printed = print(&public.concat());
    assert!(public.iter().all(|table| printed.contains(table.trim_end())), "{printed}");
    assert_eq!(print(&printed), printed);
    assert!(print(&secret.concat()).contains("# headers.x-token: set, not shown"));
}

#[test]
fn invalid_sinks_are_rejected_with_their_line() {
    let url = format!("redis://:{SECRET}@127.0.0.1:1");
    let redis = |rest: &str| table("a", &url, rest);
    let http = |rest: &str| table("a", &format!("http://127.0.0.1:1/{{key}}?t={SECRET}"), rest);
    let readable = file(SECRET);
    fs::set_permissions(&readable, fs::Permissions::from_mode(0o644)).unwrap();
    for (text, expected) in [
        (redis("").replace("[[sink]]", "[sink]"), ":1: start each sink with"),
        (redis("").replace("sink]", "sinks]"), "did you mean \"sink\"?"),
        (redis("").replace("name =", "# name ="), ":1: the sink has no name"),
        (redis("").repeat(2), ":6: the sink at"),
        (
            redis("on_gap = \"clear\""),
            ":5: unknown key \"on_gap\" in a sink; did you mean \"on-gap",
        ),
        (redis("log = \"debug\""), "above the first [[sink]]"),
        (redis("second-delete = 5"), ":5: second-delete: expected a string"),
        (redis("on-gap = \"clear\""), "set a prefix"),
        (redis("on-gap = \"never\""), "use `alert` or `clear`"),
        (redis("method = \"PURGE\""), "only to an HTTP sink"),
        (table(&url, &url, ""), ":2: name: a URL is not valid here"),
        (table("a", SECRET, ""), ":4: url: invalid URL"),
        (table("a", &url.replace("redis", "kafka"), ""), "unknown sink scheme `kafka`"),
        (table("a", "nats://127.0.0.1:1?stream=s", "prefix = \"p\""), "remove the sink's prefix"),
        (http("").replace("{key}", ""), "{key}"),
        (http(&format!("headers = \"X: {SECRET}\"")), ":5: headers: expected a table"),
        (http(&format!("headers.\"X: {SECRET}\" = \"\"")), "expected a table"),
        (http(&format!("headers.X = \"{SECRET}\\n{SECRET}\"")), "one line"),
        (http(&format!("header-files.X = {:?}", readable.path())), "chmod 600"),
    ] {
        let config = file(&text);
        let (code, message) = weft_with(&["config", "check", config.path().to_str().unwrap()], &[]);
        assert!(code == 78 && message.contains(expected), "{text}: {message}");
    }
}
