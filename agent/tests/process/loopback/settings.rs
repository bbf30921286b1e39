//! Input forms of agent settings: encodings, lists, units, paths and misspelt variables.

use std::fs::{self, File, Permissions};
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
    host.print(&["--held", "a, b,", "--held", r"c\,d"]).prints(expected);
    host.run(&["config", "print"], &[("WEFT_HELD", r"a, b,,c\,d")]).prints(expected);
    host.write("string.toml", r"held = 'a, b,c\,d'");
    host.print(&["-c", "string.toml"]).prints(expected);
    host.print(&["--held", " ,"]).reports(EXIT_CONFIG, "--held: the list is empty");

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
fn settings_released_items_with_commas_keep_their_meaning() {
    let host = Host::new();
    host.print(&["--scope", "x a,b* = us"]).prints(r#"["x a,b* = us"]"#);
    host.print(&["--seed", "file:/a,b"]).prints(r#"["file:/a,b"]"#);
    host.write("array.toml", "held = ['a,b']");
    let run = host.print(&["-c", "array.toml"]);
    run.prints(r#"["a,b"]"#);
    run.reports(0, "\"a,b\" is one item");
}

#[test]
fn settings_accept_common_spellings() {
    let host = Host::new();
    for (flag, expected) in [
        ("--held-limit=512MB", "\"512MB\""),
        ("--held-limit=512Mi", "\"512MiB\""),
        ("--held-limit=1.5GiB", "\"1536MiB\""),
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
            "key-file = '{prefix}key'\nlink-key-file = '{prefix}key'\nheld-dir = '{prefix}data'\n\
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
    let run = host.print(&["--config=~/weft.toml", "--held-dir=~/data", "--key-file=key"]);
    run.prints(&format!("{:?}", host.path("home/data")));
    run.prints("key-file = \"key\"");
    host.print(&["--held-dir=~ann/data"]).reports(EXIT_CONFIG, "~USER");
}

#[test]
fn settings_paths_in_the_working_directory_keep_working() {
    let host = Host::new();
    host.write("key", key());
    host.check("key-file = 'key'").reports(0, "using key in the working directory");
    host.write("key", "not a key");
    host.write("etc/key", key());
    host.check("key-file = 'key'").reports(0, "etc/key, not key in the working directory");

    for (given, other) in [("data", "etc/data"), ("~/data", "home/data")] {
        host.write(&format!("{given}/carts.held"), "");
        host.write(&format!("{other}/other"), "");
        host.check(&format!("held-dir = '{given}'")).reports(0, "in the working directory");
        host.print(&["-c", "etc/weft.toml"]).prints(&format!("replicated-dir = \"{given}\""));
    }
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
        host.check(&format!("held-dir = '{directory}'"))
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
    let texts = ["bind", "log", "log-format", "horizon", "held-limit", "key-file", "held-dir"];
    let lists = ["seed", "link", "scope", "held"].map(|key| format!("{key} = ['{long}']"));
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
