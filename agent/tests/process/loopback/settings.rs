//! Input forms of agent settings: encodings, lists, units, paths and misspelt variables.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::agents::Agent;
use crate::support::{WEFT, loopback_agent, wait_for_agreement};

const EXIT_CONFIG: i32 = 78;
const GATEWAY: &str = "region = 'eu'\nseparate-regions = true\ncarry = ['a']\nlink = ['us=h:1']\n";

/// A working directory whose `home` subdirectory is the home directory.
struct Host(TempDir);

#[derive(Debug)]
struct Run {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Host {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().expect("the directory exists").join(name)
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create the directory");
        fs::write(&path, contents).expect("write the file");
        fs::set_permissions(path, Permissions::from_mode(0o600)).expect("set permissions");
    }

    fn run(&self, args: &[&str], variables: &[(&str, &str)]) -> Run {
        let mut command = Command::new(WEFT);
        command.current_dir(&self.0).env_clear().env("HOME", self.path("home"));
        let output =
            command.envs(variables.iter().copied()).args(args).output().expect("run the binary");
        let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
        Run { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    fn print(&self, flags: &[&str]) -> Run {
        self.run(&[&["config", "print"], flags].concat(), &[])
    }

    fn check(&self, contents: &str) -> Run {
        self.write("etc/weft.toml", contents);
        self.run(&["config", "check", "etc/weft.toml"], &[])
    }

    /// Runs an agent that should refuse to start. Its admin port is taken, so that it exits with
    /// another code if it accepts the configuration.
    fn agent(&self, flags: &[&str], variables: &[(&str, &str)]) -> Run {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let http = taken.local_addr().expect("an address").to_string();
        let args = ["agent", "--bind", "127.0.0.1:0", "--http", &http];
        self.run(&[&args, flags].concat(), variables)
    }

    /// Asserts that both `weft config check` and the agent refuse a configuration file.
    #[track_caller]
    fn refuses_file(&self, contents: &str, remedy: &str) {
        self.check(contents).reports(EXIT_CONFIG, remedy);
        self.agent(&["--config", "etc/weft.toml"], &[]).reports(EXIT_CONFIG, remedy);
    }
}

impl Run {
    #[track_caller]
    fn prints(&self, part: &str) {
        assert!(self.code == Some(0) && self.stdout.contains(part), "{part}: {self:#?}");
    }

    #[track_caller]
    fn reports(&self, code: i32, part: &str) {
        assert!(self.code == Some(code) && self.stderr.contains(part), "{part}: {self:#?}");
    }

    #[track_caller]
    fn is_quiet(&self) {
        assert!(self.code == Some(0) && self.stderr.is_empty(), "{self:#?}");
    }
}

fn key() -> String {
    "0b".repeat(32)
}

/// Returns `text` with a BOM, with CR line endings, and in both byte orders of UTF-16.
fn encodings(text: &str) -> [Vec<u8>; 4] {
    let with_bom = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |unit: fn(u16) -> [u8; 2]| with_bom.encode_utf16().flat_map(unit).collect();
    let carriage_returns = text.replace('\n', "\r").into();
    [with_bom.clone().into(), carriage_returns, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

#[test]
fn settings_files_are_read_in_every_encoding() {
    let config = format!(
        "{GATEWAY}key-file = 'key'\nlink-key-file = 'links'\nhttp-token-file = 'token'\n\
         seed = ['file:seeds']\n"
    );
    let files = [
        ("weft.toml", config),
        ("key", format!("# comment\n{}\n", key())),
        ("links", format!("us {}\n# comment\n", key())),
        ("token", "0123456789abcdef\n".to_owned()),
        ("seeds", "# comment\n127.0.0.1:1\n".to_owned()),
    ];
    let host = Host::new();
    for form in 0..4 {
        for (name, text) in &files {
            host.write(name, &encodings(text)[form]);
        }
        host.run(&["config", "check", "weft.toml"], &[]).is_quiet();
    }
    for (name, text) in &files {
        let without_bom = encodings(text)[2].split_off(2);
        host.write(name, without_bom);
        host.run(&["config", "check", "weft.toml"], &[]).reports(EXIT_CONFIG, "UTF-16");
        host.write(name, text);
    }
}

#[test]
fn settings_seed_file_joins_the_mesh_in_every_encoding() {
    let host = Host::new();
    let mut agents = vec![Agent::start(loopback_agent("seed"))];
    let text = format!("{}\n# comment\n", agents[0].mesh());
    for (index, bytes) in encodings(&text).into_iter().enumerate() {
        let name = format!("peer{index}");
        host.write(&name, bytes);
        let seed = format!("file:{}", host.path(&name).display());
        agents.push(Agent::start(loopback_agent(&name).with("--seed", seed)));
    }
    wait_for_agreement(&agents);
}

#[test]
fn settings_lists_split_at_commas_in_every_source() {
    let host = Host::new();
    let expected = r#"replicated = ["a", "b", "c,d"]"#;
    host.print(&["--replicated", "a, b,", "--replicated", r"c\,d"]).prints(expected);
    host.run(&["config", "print"], &[("WEFT_REPLICATED", r"a, b,,c\,d")]).prints(expected);
    host.write("string.toml", r"replicated = 'a, b,c\,d'");
    host.print(&["-c", "string.toml"]).prints(expected);
    host.print(&["--replicated", " ,"]).reports(EXIT_CONFIG, "--replicated: the list is empty");

    host.write("gateway.toml", GATEWAY);
    let flags = ["--carry=x,y", "--link=us=h:1, ap", "--seed=a:1,b:2", "--scope=x = us,y ="];
    let args = [&["config", "print", "-c", "gateway.toml"], &flags[..]].concat();
    let run = host.run(&args, &[("WEFT_KEY", &key())]);
    for list in
        [r#"["x", "y"]"#, r#"["us=h:1", "ap"]"#, r#"["a:1", "b:2"]"#, r#"["x = us", "y ="]"#]
    {
        run.prints(list);
    }
}

#[test]
fn settings_items_with_commas_need_an_escape_or_an_array() {
    let host = Host::new();
    host.print(&["--scope", r"x a\,b* = us"]).prints(r#"["x a,b* = us"]"#);
    host.print(&["--seed", r"file:/a\,b"]).prints(r#"["file:/a,b"]"#);
    host.print(&["--seed", "file:/a,b:1"]).prints(r#"["file:/a", "b:1"]"#);
    host.print(&["--seed", "file:/a", "--seed", "b"]).prints(r#"["file:/a", "b"]"#);
    // Version 0.1.3 read each of these as one item.
    for flag in ["--scope=x a,b* = us", "--scope=x a=1,b,c = us", "--seed=file:/a,b"] {
        host.print(&[flag]).reports(EXIT_CONFIG, r"write \, for a comma");
    }
    host.write("array.toml", "replicated = ['a,b']");
    let run = host.print(&["-c", "array.toml"]);
    run.prints(r#"["a,b"]"#);
    run.reports(0, "\"a,b\" is one item");
}

#[test]
fn settings_accept_common_spellings() {
    let host = Host::new();
    for (flag, expected) in [
        ("--replicated-limit=512MB", "\"512MB\""),
        ("--replicated-limit=512Mi", "\"512MiB\""),
        ("--replicated-limit=1.5GiB", "\"1536MiB\""),
        ("--source-lag=1h30m", "\"5400000ms\""),
        ("--source-lag=5min", "\"300000ms\""),
        ("--bind=:7946", "\"0.0.0.0:7946\""),
        ("--http=localhost:7981", "\"127.0.0.1:7981\""),
        ("--http=http://localhost:7981/", "\"127.0.0.1:7981\""),
        ("--log=warning", "\"warn\""),
        ("--log=info, weft = WARNING", "\"info,weft=warn\""),
        ("--log-format=JSON", "\"json\""),
    ] {
        host.print(&[flag, "--insecure=yes"]).prints(expected);
    }
    host.print(&["--bind=:7946"]).reports(EXIT_CONFIG, "not encrypted");
    host.print(&["--http=:7980"]).reports(EXIT_CONFIG, "no bearer token");
}

#[test]
fn settings_duration_limits_are_readable() {
    let run = Host::new().run(&["set", "--agent=127.0.0.1:1", "--ttl=90d", "k", "v"], &[]);
    run.reports(2, "limit of 49d17h2m47s");
}

#[test]
fn settings_link_addresses_are_validated() {
    let host = Host::new();
    host.write("weft.toml", format!("{GATEWAY}link-key-file = 'links'"));
    host.write("links", key());
    let link = |link| host.print(&["-c", "weft.toml", "--link", link]);
    link("us=tcp://h:1").prints(r#"["us=h:1"]"#);
    link("us=[::1]:1").is_quiet();
    link("us=https://h:1").reports(EXIT_CONFIG, "is a URL");
    link("us=:1").reports(EXIT_CONFIG, "no valid host");
    link("us=h:0").reports(EXIT_CONFIG, "no valid port");
    link("us=a:1,b:2").reports(0, "b:2 is read as a region name");
    host.write("links", format!("{0}\nUS: {0}", key()));
    link("us=h:1").reports(0, "did you mean \"us\"?");
}

#[test]
fn settings_paths_are_relative_to_the_file_or_home() {
    let config = |prefix| {
        format!(
            "key-file = '{prefix}key'\nlink-key-file = '{prefix}key'\nreplicated-dir = '{prefix}data'\n\
             http-token-file = '{prefix}key'\nseed = ['file:{prefix}seeds']"
        )
    };
    for (prefix, directory) in [("", "etc"), ("~/", "home")] {
        let host = Host::new();
        host.write(&format!("{directory}/key"), key());
        host.write(&format!("{directory}/seeds"), "127.0.0.1:1");
        host.check(&config(prefix)).is_quiet();
        let data = host.path(directory).join("data");
        host.print(&["-c", "etc/weft.toml"]).prints(&format!("{data:?}"));
        assert!(!data.exists() && !host.path("~").exists(), "checking creates nothing");
    }
    let host = Host::new();
    host.write("home/weft.toml", "");
    let run = host.print(&["--config=~/weft.toml", "--replicated-dir=~/data", "--key-file=key"]);
    run.prints(&format!("{:?}", host.path("home/data")));
    run.prints("key-file = \"key\"");
    host.print(&["--replicated-dir=~ann/data"]).reports(EXIT_CONFIG, "~USER");
}

#[test]
fn settings_files_only_in_the_working_directory_are_refused() {
    for (setting, contents) in [("key-file = 'a'", key()), ("seed = ['file:a']", "b:1".into())] {
        let host = Host::new();
        host.write("a", &contents);
        host.refuses_file(setting, "move it, or set an absolute path");
        host.write("etc/a", &contents);
        host.check(setting).is_quiet();
    }
}

#[test]
fn settings_snapshots_in_the_working_directory_are_refused() {
    for (given, intended) in [("data", "etc/data"), ("~/data", "home/data")] {
        let host = Host::new();
        let setting = format!("replicated-dir = '{given}'");
        let remedy = format!("{} exists; move it, or set an absolute", host.path(given).display());
        host.write(&format!("{given}/carts.held"), "");
        host.refuses_file(&setting, &remedy);
        assert!(!host.path(intended).exists(), "a refusal creates nothing");
        // Version 0.1.3 preferred the working directory, so its snapshots are the newer ones.
        host.write(&format!("{intended}/carts.held"), "");
        host.refuses_file(&setting, &remedy);

        host.check(&format!("replicated-dir = {:?}", host.path(given))).is_quiet();
        fs::remove_dir_all(host.path(intended)).unwrap();
        fs::rename(host.path(given), host.path(intended)).unwrap();
        host.check(&setting).is_quiet();
    }
}

#[test]
fn settings_other_state_only_in_the_working_directory_is_refused() {
    for (key, file) in [
        ("replicated-dir", "cdn.sink"),
        ("replicated-dir", "sinks.roster"),
        ("replicated-dir", "gateway.state"),
        ("replicated-dir", "sources-v1-2c185e2bd8306cea"),
        #[cfg(feature = "strong")]
        ("name = 'a'\nvoters = ['a']\nstrong-dir", "voter.redb"),
    ] {
        let host = Host::new();
        let setting = format!("{key} = 'data'");
        host.write(&format!("data/{file}"), "");
        host.write("etc/data/notes.txt", "");
        host.refuses_file(&setting, "move it, or set an absolute path");
        host.write(&format!("etc/data/{file}"), "");
        assert_eq!(host.check(&setting).code, Some(0), "{file}");
    }
}

#[test]
fn settings_snapshot_directory_only_in_the_working_directory_is_refused() {
    let host = Host::new();
    let setting = "replicated-dir = 'data'";
    // It may be a volume that outlives the directory of the file.
    fs::create_dir(host.path("data")).unwrap();
    host.refuses_file(setting, "move it, or set an absolute path");
    host.write("weft.toml", setting);
    host.run(&["config", "check", "./weft.toml"], &[]).is_quiet();
    fs::create_dir(host.path("etc/data")).unwrap();
    host.check(setting).is_quiet();
}

#[test]
fn settings_removed_are_refused_in_every_source() {
    let host = Host::new();
    host.write("empty.toml", "");
    for (key, value, successor) in [
        ("held", "'carts'", Some("replicated")),
        ("held-dir", "'data'", Some("replicated-dir")),
        ("held-limit", "'2MiB'", Some("replicated-limit")),
        ("resp-regions-upgraded", "true", None),
    ] {
        let remedy = |name: Option<String>| match name {
            Some(name) => format!("use {name} instead"),
            None => "remove it".to_owned(),
        };
        let flag = |key: &str| format!("--{key}");
        let variable = |key: &str| format!("WEFT_{}", key.to_uppercase().replace('-', "_"));
        host.refuses_file(&format!("{key} = {value}"), &remedy(successor.map(str::to_owned)));

        let value = value.trim_matches('\'');
        let argument = format!("--{key}={value}");
        for run in [host.print(&[&argument]), host.agent(&[&argument], &[])] {
            run.reports(EXIT_CONFIG, &remedy(successor.map(flag)));
        }

        let name = variable(key);
        let variables = [(name.as_str(), value)];
        let check = host.run(&["config", "check", "empty.toml"], &variables);
        for run in [check, host.agent(&[], &variables)] {
            run.reports(EXIT_CONFIG, &remedy(successor.map(variable)));
        }
        // An empty variable counts as unset.
        host.run(&["config", "print"], &[(&name, "")]).is_quiet();
    }
    let print = |name| host.run(&["config", "print"], &[(name, "x")]);
    print("WEFT_HELD_DIRECTORY").reports(EXIT_CONFIG, "WEFT_REPLICATED_DIR");
    // Kubernetes sets this for a service named `weft-held`.
    print("WEFT_HELD_SERVICE_HOST").is_quiet();
}

#[test]
fn settings_check_reports_unusable_seed_files_and_directories() {
    let host = Host::new();
    let seeds = "seed = ['file:seeds']";
    host.check(seeds).reports(EXIT_CONFIG, "seeds cannot be read");
    File::create(host.path("etc/seeds")).unwrap().set_len(1 << 30).unwrap();
    host.check(seeds).reports(EXIT_CONFIG, "limit of 131072 bytes");
    host.write("etc/seeds", "a:1\nb\n");
    host.check(seeds).reports(EXIT_CONFIG, "seeds:2: seed \"b\"");
    host.write("etc/seeds", "# none yet\n");
    host.check(seeds).reports(0, "contains no seeds");

    std::os::unix::fs::symlink("missing", host.path("etc/dangling")).unwrap();
    for directory in ["seeds", "seeds/below", "dangling"] {
        host.check(&format!("replicated-dir = '{directory}'"))
            .reports(EXIT_CONFIG, "cannot write snapshots");
    }
}

#[test]
fn settings_unknown_variables_are_reported() {
    let host = Host::new();
    let print = |name, value| host.run(&["config", "print"], &[(name, value)]);
    for (name, suggestion) in [
        ("WEFT_SEEDS", "WEFT_SEED"),
        ("weft_seed", "WEFT_SEED"),
        ("WEFT_KEYFILE", "WEFT_KEY_FILE"),
        ("WEFT_BIND_ADDRESS", "WEFT_BIND"),
        ("WEFT_TOKEN", "WEFT_HTTP_TOKEN"),
    ] {
        print(name, "x").reports(0, &format!("did you mean {suggestion}?"));
    }
    print("WEFT_QUORUM", "3").reports(0, "unknown variable \"WEFT_QUORUM\"");
    for name in ["WEFT_PORT", "WEFT_PORT_7946_UDP", "WEFT_PEERS_SERVICE_HOST", "WEFT_AGENT"] {
        print(name, "udp://127.0.0.1:1").is_quiet();
    }
    host.run(&["keys", "new"], &[("WEFT_AGNET", "x")]).reports(0, "did you mean WEFT_AGENT?");
}

#[test]
fn settings_errors_repeat_neither_long_input_nor_secrets() {
    let host = Host::new();
    let long = "x".repeat(100_000);
    let texts =
        ["bind", "log", "log-format", "horizon", "replicated-limit", "key-file", "replicated-dir"];
    let lists = ["seed", "link", "scope", "replicated"].map(|key| format!("{key} = ['{long}']"));
    let files = texts.map(|key| format!("{key} = '{long}'")).into_iter().chain(lists);
    for file in files.chain([format!("{long} = 1")]) {
        let run = host.check(&file);
        assert!(run.code == Some(EXIT_CONFIG) && run.stderr.len() < 1_000, "{}", &file[..20]);
    }
    host.write("etc/key", key());
    for run in [
        host.check(&format!("key-file = '{}'", key())),
        host.check("seed = ['file:key']"),
        host.run(&["keys", "add", &key(), "--agent=127.0.0.1:1"], &[]),
    ] {
        assert!(run.code == Some(EXIT_CONFIG) && !run.stderr.contains("0b0b"), "{run:?}");
    }
}
