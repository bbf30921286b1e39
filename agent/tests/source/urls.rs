//! A URL means the same to a follower as to psql, and its mistakes have a remedy.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use tempfile::{NamedTempFile, TempDir};
use weft_test_support::postgres::{program, quit};
use weft_test_support::servers::Server;
use weft_test_support::wait_until;

use crate::harness::{Config, Database, Outcome, USERS, users};
use crate::support::WEFT;

/// A server with triggers, and a directory in which clients run.
pub(crate) struct Site {
    pub(crate) database: Database,
    pub(crate) home: TempDir,
}

impl Site {
    pub(crate) fn new() -> Self {
        let database = Database::start(USERS);
        database.psql(&Config::new(&database.url("follower"), &[users()]).script()).succeeds();
        Self { database, home: TempDir::new().expect("a temporary directory") }
    }

    /// Restarts the server with `rules` for the follower at the top of `pg_hba.conf`.
    pub(crate) fn admit(&mut self, rules: &str) {
        let rules = format!("{rules}\nhost all weft 127.0.0.1/32 trust\n");
        fs::write(self.database.admin("SHOW hba_file"), rules).expect("a writable file");
        self.database.server.restart();
    }

    pub(crate) fn url(&self, options: &str) -> String {
        self.database.url("follower").replace("sslmode=disable", options)
    }

    /// Runs `weft ARGS` on a file whose `url` is a variable.
    fn run(&self, args: &[&str], variables: &[(&str, &str)]) -> Outcome {
        let file = NamedTempFile::new().expect("a temporary file");
        let text = format!("[[source]]\nurl = '${{DATABASE_URL}}'\n{}", users());
        fs::write(&file, text).expect("a writable file");
        let flag = (args != ["config", "check"]).then_some("-c");
        self.output(Command::new(WEFT).args(args).args(flag).arg(file.path()), variables).into()
    }

    fn output(&self, command: &mut Command, variables: &[(&str, &str)]) -> std::process::Output {
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path).env("HOME", self.home.path());
        command.envs(variables.iter().copied()).current_dir(&self.home).output().expect("a program")
    }

    /// Asserts that the check passes, or else fails with all of `words`.
    #[track_caller]
    pub(crate) fn check(&self, url: &str, variables: &[(&str, &str)], words: &[&str]) {
        let variables = [variables, &[("DATABASE_URL", url)]].concat();
        self.run(&["source", "check"], &variables).exits((!words.is_empty()).into(), words);
    }

    /// Like `check`, but psql must have the same result.
    #[track_caller]
    pub(crate) fn compare(&self, url: &str, variables: &[(&str, &str)], words: &[&str]) {
        let mut psql = Command::new(program("psql").get_program());
        let psql = self.output(psql.args(["--no-password", "--command=SELECT", url]), variables);
        assert_eq!(psql.status.success(), words.is_empty(), "{url}: {psql:?}");
        self.check(url, variables, words);
    }
}

#[test]
fn url_in_a_variable_is_needed_only_to_connect_and_is_never_printed() {
    let site = Site::new();
    let script = Config::new(&site.url(""), &[users()]).script();
    assert_eq!(site.run(&["source", "sql"], &[]).succeeds(), script);
    for (args, code) in [(&["source", "check"][..], 78), (&["config", "check"], 0)] {
        site.run(args, &[]).exits(code, &["${DATABASE_URL}", "not set"]);
    }
    for (url, code) in [(site.database.url("follower:hunter2"), 0), ("hunter2".to_owned(), 78)] {
        let run = |args: [&str; 2]| site.run(&args, &[("DATABASE_URL", &url)]);
        run(["source", "check"]).exits(code, &[]);
        assert!(run(["config", "print"]).stdout.contains("url = \"${DATABASE_URL}\""));
        for args in [["source", "check"], ["config", "print"], ["config", "check"]] {
            assert!(!format!("{:?}", run(args)).contains("hunter2"));
        }
    }
}

#[test]
fn every_password_method_works_from_variables_and_pgpass() {
    let mut site = Site::new();
    let (url, pgpass) = (site.url(""), site.home.path().join(".pgpass"));
    for (method, stored) in
        [("scram-sha-256", "scram-sha-256"), ("md5", "md5"), ("password", "md5")]
    {
        let alter = "ALTER ROLE follower PASSWORD 'p:ü'";
        site.database.admin(&format!("SET password_encryption = '{stored}'; {alter}"));
        site.admit(&format!("host all follower 127.0.0.1/32 {method}"));
        site.compare(&url, &[("PGPASSWORD", "p:ü")], &[]);
        site.compare(&url, &[("PGPASSWORD", "wrong")], &["authentication failed", "correct the"]);
        fs::write(&pgpass, "127.0.0.1:*:postgres:follower:p\\:ü\n").unwrap();
        for (mode, words) in [(0o600, &[][..]), (0o644, &["asks for a password"])] {
            fs::set_permissions(&pgpass, fs::Permissions::from_mode(mode)).unwrap();
            site.compare(&url, &[], words);
        }
    }
}

#[test]
fn several_hosts_lead_to_the_writable_primary() {
    let site = Site::new();
    let standby = site.database.server.standby(Duration::ZERO);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let stopped = Server::new(|_, _| Command::new("true"));
    let others = format!("{},{}", stopped.addr(), standby.addr());
    let all = format!("{},{others},{}", silent.local_addr().unwrap(), site.database.server.addr());
    let url = |hosts: &str, options| format!("postgres://follower@{hosts}/postgres?{options}");
    site.compare(&url(&all, "target_session_attrs=read-write&connect_timeout=3"), &[], &[]);
    site.check(&url(&format!("{others},{}", site.database.server.addr()), ""), &[], &[]);
    let words = ["refused", "standby", "name a writable primary"];
    site.compare(&url(&others, "target_session_attrs=primary"), &[], &words);
    let silent = url(&silent.local_addr().unwrap().to_string(), "connect_timeout=1");
    site.compare(&silent, &[], &["no response within 1s"]);
}

#[test]
fn unix_socket_works_in_both_forms_and_needs_no_tls() {
    let mut site = Site::new();
    let directory = site.database.admin("SHOW data_directory");
    // The harness turns sockets off on the command line, so another server takes over the data.
    site.database.server.crash();
    let mut server = Server::new(|_, port| {
        let mut postgres = program("postgres");
        postgres.args(["-D", &directory, "-k", &directory, "-p", &port.to_string()]);
        postgres
    });
    server.spawn();
    wait_until("the server starts", crate::support::TIMEOUT, || {
        server.log().contains("ready to accept")
    });
    let port = server.addr().port();
    let encoded = directory.replace('/', "%2F");
    site.compare(&format!("postgres://follower@{encoded}:{port}/postgres"), &[], &[]);
    let url = format!("postgres://follower@/postgres?host={directory}&port={port}&sslmode=require");
    site.compare(&url, &[], &[]);
    quit(&mut server);
    site.compare(&url, &[], &["start the server"]);
}

#[test]
fn refusals_of_the_server_have_their_own_remedies() {
    let site = Site::new();
    let url = site.url("");
    site.compare(&url.replace("/postgres?", "/shop?"), &[], &["correct the database"]);
    site.compare(&url.replace("follower", "nobody"), &[], &["role exists"]);
    site.compare(&site.url("sslmode=require"), &[], &["does not support TLS", "ssl = on"]);
    site.database.admin("ALTER ROLE follower CONNECTION LIMIT 1");
    site.check(&url, &[], &["too many connections", "CONNECTION LIMIT"]);
}
