//! Passwords authenticate a follower, and appear in no output.

use std::fs;
use std::io::{Write as _, read_to_string};

use tempfile::NamedTempFile;
use weft_test_support::servers::Server;
use weft_test_support::{admin_socket, wait_until};

use crate::harness::{Config, Deployment, Entries, USERS, users, wait_for_failure};
use crate::support::{TIMEOUT, weft_at};

/// Part of every password here, in any encoding.
const SECRET: &str = "hunter2";
const PASSWORD: &str = "hunter2 @/:#";
const ENCODED: &str = "hunter2%20%40%2F%3A%23";

#[test]
fn right_wrong_and_misplaced_passwords_are_never_printed() {
    let app = deployment_with_password();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, format!("{PASSWORD}\r\n")).unwrap();
    let plain = app.database.url("follower");
    let inline = |password| app.database.url(&format!("follower:{password}"));
    for (url, code) in [
        (inline(ENCODED), 0),
        (format!("{plain}&password={ENCODED}"), 0),
        (format!("{plain}&password_file={}", file.path().display()), 0),
        (inline(SECRET), 1),
        (format!("{plain}&pasword={ENCODED}"), 78),
        (inline(ENCODED).replace("disable", "perhaps"), 78),
    ] {
        let config = Config::new(&url, &app.tables);
        config.check().exits(code, &[]);
        for args in [["source", "check"], ["source", "sql"], ["config", "print"]] {
            let outcome = config.run(&args);
            assert_no_secret(&(outcome.stdout + &outcome.stderr));
        }
        match code {
            0 => inspect_agent(&config, |state| {
                state.lines().any(|it| it.starts_with("weft_source_active") && it.ends_with(" 1"))
            }),
            1 => inspect_agent(&config, |state| state.contains("password authentication failed")),
            _ => {}
        }
    }
}

#[test]
fn corrected_password_file_needs_no_restart() {
    let mut app = deployment_with_password();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "outdated\n").unwrap();
    let url = format!("{}&password_file={}", app.database.url("follower"), file.path().display());
    app.config = Config::new(&url, &app.tables);
    let follower = app.follower("first");
    wait_for_failure(&follower, &["password"]);
    fs::write(&file, PASSWORD).unwrap();
    app.settle(&follower);
    app.assert_follows_users(&Entries::new(&app.mesh, "users"));
}

fn deployment_with_password() -> Deployment {
    let mut app = Deployment::new(USERS, &[users()]);
    app.database.admin(&format!("ALTER ROLE follower PASSWORD '{PASSWORD}'"));
    let rules = "host all follower 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n";
    fs::write(app.database.admin("SHOW hba_file"), rules).expect("a writable file");
    app.database.server.restart();
    app
}

/// Runs an agent until its admin API's responses satisfy `is_done`, and searches all its output.
fn inspect_agent(config: &Config, is_done: impl Fn(&str) -> bool) {
    // Unlike `Agent`, `Server` keeps the whole log.
    let mut agent = Server::new(|_, port| {
        config
            .agent("verbose")
            .with("--log", "trace")
            .with("--http", format!("127.0.0.1:{port}"))
            .command()
    });
    agent.restart();
    wait_until("the agent starts", TIMEOUT, || agent.log().contains("peer started"));
    let get = |path| {
        let mut stream = admin_socket::connect(agent.addr())?;
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", agent.addr())?;
        read_to_string(stream)
    };
    wait_until("the agent has tried the password", TIMEOUT, || {
        let paths = ["/health", "/metrics", "/v1/status", "/v1/members"];
        let state = paths.map(|path| get(path).expect("a response")).concat();
        assert_no_secret(&state);
        is_done(&state)
    });
    for command in ["doctor", "reload"] {
        let (_, stdout, stderr) = weft_at(agent.addr(), &[command]);
        assert_no_secret(&(stdout + &stderr));
    }
    assert_no_secret(&agent.log());
}

#[track_caller]
fn assert_no_secret(output: &str) {
    assert!(!output.is_empty());
    assert_eq!(output.lines().find(|line| line.contains(SECRET)), None);
}
