//! Tests of configuration precedence, validation and error messages.

use std::io::Write as _;

use super::schema::Setting;
use super::*;

fn env(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn flag(setting: Setting, value: &str) -> Layer {
    let mut layer = Layer::default();
    layer.flag_text(setting, Some(&value.to_owned()));
    layer
}

/// Loads `text` as the only configuration source and returns the error message.
fn error_for(text: &str) -> String {
    let layer = match file::parse("weft.toml", text) {
        Ok(layer) => layer,
        Err(error) => return error.to_string(),
    };
    resolve(&[&layer]).expect_err("configuration should be rejected").to_string()
}

#[test]
fn precedence_is_flags_environment_file_defaults() {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    writeln!(file, "cluster = \"from-file\"\n\nregion = \"file\"\nzone = \"file\"").expect("write");
    let flags = flag(settings::ZONE, "flag");
    let vars = env(&[("WEFT_REGION", "env"), ("WEFT_ZONE", "env"), ("WEFT_PORT", "tcp://1")]);
    let config = load(&flags, vars, Some(file.path())).expect("valid");
    assert_eq!(config.cluster.value.as_str(), "from-file");
    assert!(config.cluster.origin.to_string().ends_with(":1"));
    assert_eq!(config.region.value.as_str(), "env");
    assert_eq!(config.region.origin.to_string(), "WEFT_REGION");
    assert_eq!(config.zone.value.as_str(), "flag");
    assert_eq!(config.zone.origin.to_string(), "--zone");
    assert_eq!(config.log.origin.to_string(), "default");
}

#[test]
fn lists_are_not_merged_across_sources() {
    let layer = file::parse("f", "seed = [\"a:1\", \"b:2\"]").expect("valid");
    let vars = environment::read(env(&[("WEFT_SEED", " c:3 , 10.0.0.1:4,")])).expect("valid");
    let config = resolve(&[&vars, &layer]).expect("valid");
    assert_eq!(config.seeds.value, ["c:3", "10.0.0.1:4"]);
}

#[test]
fn empty_variable_counts_as_unset() {
    let vars = environment::read(env(&[("WEFT_ADVERTISE", ""), ("WEFT_INSECURE", " ")]));
    assert_eq!(vars.expect("valid"), Layer::default());
}

#[test]
fn file_errors_name_file_line_and_key() {
    let cases = [
        (
            "bind = \"127.0.0.1:1\"\nbnd = 1\n",
            "weft.toml:2: unknown key \"bnd\"; did you mean \"bind\"?",
        ),
        ("\n\nseeds = []", "weft.toml:3: unknown key \"seeds\"; did you mean \"seed\"?"),
        ("bind = 1.5", "weft.toml:1: bind must be a string, not a float"),
        ("seed = 1.5", "weft.toml:1: seed must be an array of strings, not a float"),
        (
            "seed = [\"a:1\", 2.5]",
            "weft.toml:1: seed must be an array of strings only, not a float",
        ),
        ("insecure = \"yes\"", "weft.toml:1: insecure must be true or false, not a string"),
        (
            "bind = \"example:1\"",
            "weft.toml:1: \"example:1\" is not an address: use IP:PORT, such as \
             127.0.0.1:7946 or [::1]:7946",
        ),
        (
            "advertise = \"0.0.0.0:7946\"",
            "weft.toml:1: other peers cannot send to 0.0.0.0:7946: use this host's own IP and port",
        ),
        (
            "bind = \"0.0.0.0:7946\"",
            "weft.toml:1: 0.0.0.0:7946 is not a loopback address and packets are not encrypted: \
             set a key (--key-file), or add --insecure (insecure = true) if the network is trusted",
        ),
        (
            "multicast = \"10.0.0.1:7946\"",
            "weft.toml:1: 10.0.0.1:7946 is not a multicast group and port: for IPv4, use a group \
             in 239.0.0.0/8",
        ),
        (
            "multicast-interface = [\"eth0\"]",
            "weft.toml:1: a multicast interface requires a group: add --multicast GROUP:PORT",
        ),
    ];
    for (text, expected) in cases {
        assert_eq!(error_for(text), expected);
    }
    // The rest of these messages comes from the modules that parse the values.
    for (text, parts) in [
        ("seed = [\"peer:\"]", ["\"peer:\"", "port"]),
        ("log-format = \"xml\"", ["\"xml\"", "json"]),
        ("log = \"loud=\"", ["\"loud=\"", "TARGET=LEVEL"]),
    ] {
        let message = error_for(text);
        assert!(message.starts_with("weft.toml:1: "), "{message}");
        assert!(parts.iter().all(|part| message.contains(part)), "{message}");
    }
}

#[test]
fn toml_syntax_error_is_a_single_line() {
    let message = error_for("cluster = \"a\"\nbind = \n");
    assert!(message.starts_with("weft.toml:2: not valid TOML: "), "{message}");
    assert!(!message.contains('\n'));
    let twice = error_for("zone = \"a\"\nzone = \"b\"\n");
    assert!(twice.starts_with("weft.toml:2: not valid TOML: duplicate key"), "{twice}");
}

#[test]
fn missing_file_error_names_the_path() {
    let path = Path::new("/nonexistent/weft.toml");
    let error = load(&Layer::default(), env(&[]), Some(path)).expect_err("missing");
    assert_eq!(
        error.to_string(),
        "/nonexistent/weft.toml: cannot read the configuration: No such file or directory (os error 2)"
    );
}

#[test]
fn flag_and_variable_errors_name_their_source() {
    let error = load(&flag(settings::BIND, "x"), env(&[]), None).expect_err("bad");
    assert!(error.to_string().starts_with("--bind: \"x\" is not an address"), "{error}");
    let error = load(&Layer::default(), env(&[("WEFT_INSECURE", "maybe")]), None).expect_err("bad");
    assert_eq!(error.to_string(), "WEFT_INSECURE: \"maybe\" is not a boolean: use true or false");
}

#[test]
fn inline_secrets_require_the_environment_and_are_redacted() {
    let secret = "0b".repeat(32);
    assert!(error_for(&format!("key = \"{secret}\"")).contains("key-file"));
    assert!(error_for("http-token = \"0123456789abcdef\"").contains("http-token-file"));
    let vars = env(&[("WEFT_KEY", &secret), ("WEFT_BIND", "10.0.0.5:7946")]);
    let config = load(&Layer::default(), vars.clone(), None).expect("a key allows the address");
    assert_eq!(read_keys(&config.keys).expect("valid").len(), 1);
    let output = format!("{config:?} {}", print(&config, true));
    assert!(!output.contains("0b0b") && output.contains("set, not shown"), "{output}");
    let both =
        load(&flag(settings::KEY_FILE, "/k"), vars, None).expect_err("key and key file conflict");
    assert!(both.to_string().starts_with("WEFT_KEY: conflicts with --key-file"), "{both}");
    let bad = load(&Layer::default(), env(&[("WEFT_KEY", "0b0b")]), None)
        .expect("keys are not parsed on load");
    let error = read_keys(&bad.keys).expect_err("too short").to_string();
    assert!(
        error.starts_with("WEFT_KEY: line 1: ") && error.contains("64") && !error.contains("0b0b"),
        "{error}"
    );
    let vars = env(&[("WEFT_HTTP_TOKEN", "0123456789abcdef"), ("WEFT_HTTP", "0.0.0.0:7980")]);
    assert!(load(&Layer::default(), vars, None).is_ok(), "a token allows the address");
}

#[test]
fn secret_files_can_be_named_in_the_environment() {
    use std::os::unix::fs::PermissionsExt as _;
    let secret = |text: &str, mode: u32| {
        let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.write_all(text.as_bytes()).expect("write secret");
        let mode = std::fs::Permissions::from_mode(mode);
        file.as_file().set_permissions(mode).expect("set permissions");
        file
    };
    let key = secret(&"0b".repeat(32), 0o600);
    let token = secret("0123456789abcdef\n", 0o640);
    let world_readable = secret(&"0c".repeat(32), 0o644);
    let path = |file: &tempfile::NamedTempFile| file.path().display().to_string();
    let vars = env(&[
        ("WEFT_KEY_FILE", &path(&key)),
        ("WEFT_HTTP_TOKEN_FILE", &path(&token)),
        ("WEFT_BIND", "10.0.0.5:7946"),
        ("WEFT_HTTP", "10.0.0.5:7980"),
    ]);
    let config = load(&Layer::default(), vars, None).expect("key and token allow both addresses");
    assert_eq!(read_keys(&config.keys).expect("valid"), ["0b".repeat(32).parse().expect("a key")]);
    assert!(config.http_token.read(crate::http::BearerToken::new).expect("valid").is_some());
    let vars = env(&[("WEFT_KEY_FILE", &path(&world_readable))]);
    let config = load(&Layer::default(), vars, None).expect("key files are not read on load");
    let error = read_keys(&config.keys).expect_err("file is world-readable").to_string();
    assert!(error.starts_with("WEFT_KEY_FILE: ") && error.contains("chmod 600"), "{error}");
    assert!(!error.contains("0c0c"), "{error}");
}

#[test]
fn unauthenticated_admin_api_requires_http_insecure() {
    assert!(error_for("http = \"0.0.0.0:7980\"").contains("http-insecure"));
    let layer = file::parse("f", "http = \"0.0.0.0:7980\"\nhttp-insecure = true").expect("valid");
    assert!(resolve(&[&layer]).is_ok());
}

#[test]
fn printed_configuration_round_trips() {
    let text = "cluster = \"c\"\nname = \"web-1\"\nbind = \"10.0.0.5:1\"\ninsecure = true\n\
                seed = [\"a:1\"]\nhttp = \"off\"\nadvertise = \"10.0.0.5:7\"\nregion = \"eu\"";
    let once = resolve(&[&file::parse("f", text).expect("valid")]).expect("valid");
    let printed = print(&once, true);
    let twice = resolve(&[&file::parse("f", &printed).expect("valid")]).expect("valid");
    assert_eq!(print(&once, false), print(&twice, false));
}

fn resp_config(text: &str) -> AgentConfig {
    let layer = file::parse("f", &format!("resp = \"127.0.0.1:6380\"\n{text}")).expect("valid");
    resolve(&[&layer]).expect("valid")
}

#[test]
#[cfg(feature = "strong")]
fn resp_strong_databases_are_a_list_or_tables() {
    for text in [
        "resp-strong-databases = [1, 15]",
        "resp-strong-databases = \"15, 01\"",
        "[resp-databases.1]\nmode = \"strong\"\n[resp-databases.2]\nmode = \"replicated\"\n\
         [resp-databases.15]\nmode = \"strong\"",
    ] {
        let printed = print(&resp_config(text), false);
        let reloaded = resolve(&[&file::parse("f", &printed).unwrap()]).unwrap();
        let strong = reloaded.resp.read(u64::MAX).unwrap().strong_databases;
        assert_eq!(strong, std::array::from_fn(|db| db == 1 || db == 15), "{text}");
    }
}

#[test]
#[cfg(feature = "strong")]
fn resp_strong_database_mistakes_are_refused() {
    for (text, expected) in [
        ("resp-strong-databases = [16]", "is not a database number"),
        ("[resp-databases.x]\nmode = \"strong\"", "is not a database number"),
        ("[resp-databases.1]\nmode = \"stron\"", "only the key mode"),
        ("[resp-databases.1]\nmode = \"strong\"\nname = \"a\"", "only the key mode"),
        ("resp-strong-databases = [2]\n[resp-databases.1]\nmode = \"strong\"", "instead of"),
        ("resp-strong-databases = [1]\nresp-database = \"1=users\"", "database 1 is strong"),
    ] {
        let error = error_for(&format!("resp = \"127.0.0.1:6380\"\n{text}"));
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn resp_settings_reach_the_server_and_round_trip() {
    let config = resp_config(
        r#"resp-maxmemory = "100MB"
        resp-maxmemory-policy = "allkeys-lru"
        resp-max-staleness = "2.5s"
        resp-min-replicas = 1
        resp-keyspace-events = "Ex"
        resp-max-clients = 2
        resp-max-request = "3MB"
        resp-max-output = "4MB"
        resp-max-buffers = "5MB"
        resp-max-tracked-keys = 6
        resp-script-timeout = "7ms"
        resp-script-memory = "8MB"
        resp-database = "1 = users""#,
    );
    let printed = print(&config, false);
    let reloaded = resolve(&[&file::parse("f", &printed).unwrap()]).unwrap();
    assert_eq!(print(&reloaded, false), printed);
    let server = reloaded.resp.read(u64::MAX).unwrap();
    let sizes = [server.max_request_bytes, server.max_output_bytes, server.max_buffer_bytes];
    assert_eq!(sizes, [3_000_000, 4_000_000, 5_000_000]);
    assert_eq!(
        [server.min_replicas_to_write, server.max_clients, server.max_tracked_keys],
        [1, 2, 6]
    );
    assert_eq!((server.max_memory, server.script_memory_bytes), (Some(100_000_000), 8_000_000));
    assert_eq!(format!("{} {}", server.eviction, server.keyspace_events), "allkeys-lru xE");
    assert_eq!(format!("{:?} {:?}", server.max_staleness, server.script_timeout), "Some(2.5s) 7ms");
}

#[test]
fn resp_maxmemory_defaults_to_the_replicated_limit() {
    assert_eq!(resp_config("").resp.read(5_000_000).unwrap().max_memory, Some(5_000_000));
}

#[test]
fn resp_databases_are_replicated_once_with_their_codec() {
    let config = resp_config("replicated = \"carts,a:b,redis0\"\nresp-database = \"1=a:b:json\"");
    let names: Vec<_> =
        config.namespaces().iter().map(|s| format!("{} {}", s.name, s.codec)).collect();
    assert_eq!(names[..4], ["carts raw", "redis0 raw", "a:b json", "redis2 raw"]);
    assert_eq!(names.len(), 17);
}

#[test]
fn resp_errors_give_the_remedy() {
    for (text, expected) in [
        (
            "resp-maxmemory = \"1GiB\"\nreplicated-limit = \"256MiB\"",
            "set --replicated-limit 1024MiB on every replica",
        ),
        ("resp-maxmemory-policy = \"allkeys-lfu\"", "use noeviction, allkeys-lru or volatile-lru"),
        ("resp-max-clients = 0", "at least 1"),
        ("resp-script-timeout = \"0s\"", "at least 1ms"),
        ("resp-database = \"16=users\"", "from 0 to 15"),
        ("resp-database = \"users\"", "use N=NAMESPACE[:CODEC]"),
        ("resp-database = \"1=users:\"", "codec name"),
        ("resp-database = \"1=a,1=b\"", "database 1 is mapped twice"),
        ("resp-database = \"1=redis0\"", "databases 0 and 1 both use the namespace redis0"),
        ("scope = \"redis0 = us\"", "cannot have a scope"),
    ] {
        let error = error_for(&format!("resp = \"127.0.0.1:6380\"\n{text}"));
        assert!(error.starts_with("weft.toml:2: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn resp_on_a_non_loopback_address_requires_passwords_or_resp_insecure() {
    let exposed = "resp = \"192.0.2.1:6380\"";
    assert!(error_for(exposed).contains("add users (--resp-users), or add --resp-insecure"));
    let read = |rule: &str, insecure: bool| {
        let mut users = tempfile::NamedTempFile::new().unwrap();
        writeln!(users, "user default on >secret\nuser web on {rule}").unwrap();
        let text =
            format!("{exposed}\nresp-users = {:?}\nresp-insecure = {insecure}", users.path());
        resolve(&[&file::parse("f", &text)?])?.resp.read(0)
    };
    assert!(read(">other", false).is_ok() && read("nopass", true).is_ok());
    assert!(read("nopass", false).unwrap_err().to_string().contains("give every user a password"));
}

#[test]
fn resp_setting_without_an_address_is_a_warning() {
    let warnings = |text: &str| resolve(&[&file::parse("f", text).unwrap()]).unwrap().warnings;
    assert_eq!(
        warnings("resp-max-clients = 5"),
        ["f:1: resp-max-clients has no effect without --resp"]
    );
    assert_eq!(warnings(&print(&resolve(&[]).unwrap(), false)), [""; 0]);
}

#[test]
fn min_members_is_a_positive_integer() {
    let from_file = |value: &str| {
        let layer = file::parse("f", &format!("min-members = {value}"))?;
        resolve(&[&layer]).map(|config| config.min_members.value)
    };
    assert_eq!(from_file("3").expect("valid"), 3);
    assert!(["0", "-1", "2.5", "\"many\""].into_iter().all(|value| from_file(value).is_err()));
    let config = load(&Layer::default(), env(&[("WEFT_MIN_MEMBERS", "2")]), None).expect("valid");
    assert_eq!(config.min_members.value, 2);
}

#[test]
fn every_setting_has_its_own_key_and_variable() {
    for setting in settings::all() {
        assert_eq!(settings::from_key(setting.key), Some(setting));
        assert!(setting.variable().starts_with("WEFT_"));
        assert_eq!(settings::from_variable(&setting.variable()), Some(setting));
    }
}

#[test]
fn sizes_have_a_unit_and_a_range() {
    let limit = |text: &str| {
        let layer = file::parse("f", &format!("replicated-limit = \"{text}\"")).expect("valid");
        resolve(&[&layer]).map(|config| config.replicated_limit.value)
    };
    for (text, bytes) in [
        ("512MiB", 512 << 20),
        ("512Mi", 512 << 20),
        ("2 GiB", 2 << 30),
        ("1.5GiB", 3 << 29),
        ("1TiB", 1 << 40),
        ("512MB", 512_000_000),
        ("2g", 2_000_000_000),
        ("1.1mib", 1_153_434),
    ] {
        assert_eq!(limit(text).ok(), Some(bytes), "{text}");
        assert_eq!(value::size(&value::format_size(bytes)), Ok(bytes));
    }
    for invalid in ["", "512", "0MiB", "-1GiB", "1025GiB", "4194304GiB", "1,5GB", "2XB", "infGB"] {
        let message = limit(invalid).expect_err(invalid).to_string();
        assert!(message.starts_with("f:1: ") && message.contains("1024GiB"), "{message}");
    }
}

#[test]
fn forms_of_other_servers_are_accepted_or_explained() {
    for (text, expected) in [
        ("resp = 6380", r#"resp = ["127.0.0.1:6380"]"#),
        ("resp = '127.0.0.1, ::1'", r#"resp = ["127.0.0.1:6379", "[::1]:6379"]"#),
        ("http = '7981'", r#"http = "127.0.0.1:7981""#),
        ("http = 'http://localhost'", r#"http = "127.0.0.1:7980""#),
        ("bind = '127.0.0.2'", r#"bind = "127.0.0.2:7946""#),
        ("bind = '*:1'", "0.0.0.0:1 is not a loopback address"),
        ("bind = 7000\nadvertise = '192.0.2.1'", r#"advertise = "192.0.2.1:7000""#),
        ("advertise = 7000", "as in IP:7000"),
        ("bind = '::1:7946'", "[::1]:7946"),
        ("seed = 'a,192.0.2.1,[::1],7947'", r#"["a", "192.0.2.1", "[::1]", "127.0.0.1:7947"]"#),
        ("replicated = 'a;b'", "write a,b"),
        (r#"replicated = '["a","b"]'"#, "write a,b"),
        ("maxmemory = '1gb'", r#"did you mean "resp-maxmemory""#),
        ("seed = 'a:1 b:2'", "separated by commas"),
        ("resp = 1\nresp-maxmemory = 104857600", r#"resp-maxmemory = "100MiB""#),
        ("resp = 1\nresp-maxmemory = 512", "such as 512MiB"),
        ("resp = 1\nresp-maxmemory = '1gb'", r#"replicated-limit = "1000MB""#),
        (
            "resp = 1\nresp-maxmemory = '1gb'\nreplicated-limit = '5MB'",
            "set --replicated-limit 1000MB",
        ),
        ("resp = 1\nresp-script-timeout = 5000", "means 1h23m20s; write 5000ms or 5000s"),
        (
            "region = 'eu'\nseparate-regions = true\nreplicated = 'orders region=eu,uk'",
            "write 'orders region=eu region=uk'",
        ),
    ] {
        let config = file::parse("weft.toml", text).and_then(|layer| resolve(&[&layer]));
        let shown = config
            .map_or_else(|error| error.to_string(), |it| print(&it, false) + &it.warnings.concat());
        assert!(shown.contains(expected), "{text}: {shown}");
    }
}

#[cfg(feature = "postgres")]
mod sources {
    use super::*;

    const FILE: &str = "[[source]]\nurl = 'postgres://db/shop'\n[[source.table]]\n\
                        table = 'My \"Users\"'\nnamespace = 'users'\nkeys = ['{id}']\n";

    fn loaded(text: &str) -> AgentConfig {
        resolve(&[&file::parse("weft.toml", text).expect("valid")]).expect("valid")
    }

    #[test]
    fn source_errors_name_the_line_and_the_remedy() {
        for (old, new, expected) in [
            ("[[source]]", "[source]", ":1: start each source with the line [[source]]"),
            ("[[source.table]]", "[source.table]", "with the line [[source.table]]"),
            ("keys", "key", ":6: unknown key \"key\" in a source table; did you mean \"keys\""),
            ("['{id}']", "'{id}'", ":6: keys: expected an array of strings"),
            ("['{id}']", "[]", ":3: the table has no keys or tags"),
            ("{id}", "{id", ":3: invalid key \"{id\": end the column's name with }"),
            ("shop'", "shop'\nmode = 'wal'", ":3: mode: expected \"notify\" or \"log\""),
            ("shop'", "shop'\nstandbys = 'postgres://b'", ":3: standbys: expected an array"),
            ("shop'", "shop'\nstandbys = ['postgres://b:x']", ":3: standbys: URL number 1: inv"),
            ("postgres://db/shop", "$DATABASE_URL", "or a variable as in ${DATABASE_URL}"),
            ("postgres:", "mysql:", ":2: url: not a PostgreSQL URL"),
            (FILE, &FILE.repeat(2), ":7: the source at weft.toml:1 has the same database"),
        ] {
            let error = error_for(&FILE.replace(old, new));
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn source_prints_as_it_loads_and_changes_only_at_a_restart() {
        let config = loaded(FILE);
        let printed = loaded(&source::print(&config.sources, true));
        assert_eq!(reload::restart_changes(&config, &printed), [""; 0]);
        let changed = loaded(&FILE.replace("{id}", "user:*"));
        assert_eq!(reload::restart_changes(&config, &changed), ["source"]);
        assert!(changed.warnings.concat().contains("is not read as a list or pattern"));
    }

    #[test]
    fn source_mode_and_standbys_are_printed_without_secrets_and_compared() {
        let with = |line: &str| loaded(&FILE.replace("shop'", &format!("shop'\n{line}")));
        for line in ["mode = 'log'", "standbys = ['postgres://b/shop', '${STANDBY_URL}']"] {
            let config = with(line);
            let printed = loaded(&source::print(&config.sources, false));
            assert_eq!(reload::restart_changes(&config, &printed), [""; 0]);
            assert_eq!(reload::restart_changes(&config, &loaded(FILE)), ["source"]);
        }
        let config = with("standbys = ['postgres://u:hunter2@b/shop']");
        let shown = format!("{}{config:?}", source::print(&config.sources, false));
        assert!(shown.contains("# standbys: postgres://b,") && !shown.contains("hunter2"));
    }

    #[test]
    fn source_warns_about_placeholders_of_other_languages() {
        let warns =
            |old, new| loaded(&FILE.replace(old, new)).warnings.concat().contains(".toml:1");
        for key in
            ["${id}", "u:#{id}", "{{id}}", "{{ id }}", "{id} ", " {id}", "u:$id", "%s", "<id>"]
        {
            assert!(warns("{id}", key), "{key}");
        }
        for key in ["all", "{{{id}}}", "{{users}}:{id}", "USER#{id}", "user {id}", "{id}$"] {
            assert!(!warns("{id}", key), "{key}");
        }
        assert!(warns("//db", "//u:${PASSWORD}@db"));
    }
}
