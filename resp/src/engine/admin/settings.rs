//! `CONFIG`: the settings under their Redis names.
//!
//! The leader's settings govern writes, and a client does not know which agent leads. `CONFIG SET`
//! therefore [overrides](crate::engine::overrides) those settings on every agent.

use std::time::Duration;

use super::ADMIN;
use super::container::{Container, Subcommand};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, Spec, excerpt};
use crate::config::{Config, DATABASES, ParseSettingError};
use crate::engine::Engine;
use crate::engine::client::ClientId;
use crate::protocol::{glob_matches, parse_i64};

pub(super) static CONFIG: Container = Container {
    name: "config",
    help: Spec::with_handler("config|help", 2, Categories::NONE, ()),
    subcommands: &[
        Subcommand::new("config|get", -3, ADMIN, get)
            .help("<pattern> ...", "Return this agent's matching parameters."),
        Subcommand::new("config|set", -4, ADMIN, set).help(
            "<parameter> <value> ...",
            "Change parameters on all agents; maxclients and slowlog-* only on this one.",
        ),
        Subcommand::new("config|resetstat", 2, ADMIN, reset_statistics)
            .help("", "Restart the counters of INFO from zero."),
        Subcommand::new("config|rewrite", 2, ADMIN, rewrite)
            .help("", "Fail, because there is no Redis configuration file."),
    ],
};

const NOT_INTEGER: &str = "argument couldn't be parsed into an integer";

/// Parses a value and stores it, or returns the reason why it is invalid.
type Setter = fn(&mut Config, &str) -> Result<(), String>;

struct Parameter {
    name: &'static str,
    get: fn(&Config) -> String,
    set: Option<Setter>,
    /// The agent's name for the setting, if a change is sent to the other agents.
    shared_as: Option<&'static str>,
}

impl Parameter {
    const fn fixed(name: &'static str, get: fn(&Config) -> String) -> Self {
        Self { name, get, set: None, shared_as: None }
    }

    const fn shared(names: [&'static str; 2], get: fn(&Config) -> String, set: Setter) -> Self {
        Self { name: names[0], get, set: Some(set), shared_as: Some(names[1]) }
    }

    fn find(name: &[u8]) -> Option<&'static Self> {
        PARAMETERS.iter().find(|parameter| is(name, parameter.name))
    }

    fn apply(&self, config: &mut Config, value: &str) -> Result<(), String> {
        match self.set {
            Some(set) => set(config, value),
            // Test suites and benchmarks send `CONFIG SET save ""`, which is already true.
            None if (self.get)(config).eq_ignore_ascii_case(value) => Ok(()),
            None => Err("can't set immutable config".to_owned()),
        }
    }
}

const MIN_REPLICAS: Parameter = Parameter::shared(
    ["min-replicas-to-write", "resp-min-replicas"],
    |config| config.min_replicas_to_write.to_string(),
    |config, value| parse_count(value, 0).map(|count| config.min_replicas_to_write = count),
);
const MIN_SLAVES: Parameter = Parameter { name: "min-slaves-to-write", ..MIN_REPLICAS };

static PARAMETERS: &[Parameter] = &[
    Parameter::shared(
        ["notify-keyspace-events", "resp-keyspace-events"],
        |config| config.keyspace_events.to_string(),
        |config, value| parse(value).map(|events| config.keyspace_events = events),
    ),
    Parameter::shared(
        ["maxmemory", "resp-maxmemory"],
        |config| config.max_memory.unwrap_or(0).to_string(),
        |config, value| {
            parse_bytes(value).map(|bytes| config.max_memory = (bytes > 0).then_some(bytes))
        },
    ),
    Parameter::shared(
        ["maxmemory-policy", "resp-maxmemory-policy"],
        |config| config.eviction.to_string(),
        |config, value| parse(value).map(|policy| config.eviction = policy),
    ),
    MIN_REPLICAS,
    MIN_SLAVES,
    Parameter {
        set: Some(|config, value| parse_count(value, 1).map(|count| config.max_clients = count)),
        ..Parameter::fixed("maxclients", |config| config.max_clients.to_string())
    },
    Parameter {
        set: Some(|config, value| {
            let micros = parse_i64(value.as_bytes()).ok_or(NOT_INTEGER)?;
            config.slow_log_threshold = micros.try_into().ok().map(Duration::from_micros);
            Ok(())
        }),
        ..Parameter::fixed("slowlog-log-slower-than", |config| {
            config.slow_log_threshold.map_or(-1, |time| time.as_micros().cast_signed()).to_string()
        })
    },
    Parameter {
        set: Some(|config, value| parse_count(value, 0).map(|len| config.slow_log_len = len)),
        ..Parameter::fixed("slowlog-max-len", |config| config.slow_log_len.to_string())
    },
    Parameter::fixed("databases", |_| DATABASES.to_string()),
    Parameter::fixed("save", |_| String::new()),
    Parameter::fixed("appendonly", |_| "no".to_owned()),
    Parameter::fixed("cluster-enabled", |_| "no".to_owned()),
    Parameter::fixed("timeout", |_| "0".to_owned()),
    Parameter::fixed("proto-max-bulk-len", |config| config.max_request_bytes.to_string()),
    Parameter::fixed("maxmemory-clients", |config| config.max_buffer_bytes.to_string()),
    Parameter::fixed("tracking-table-max-keys", |config| config.max_tracked_keys.to_string()),
    Parameter::fixed("lua-time-limit", |config| config.script_timeout.as_millis().to_string()),
];

/// Returns the parameters that all agents share, without aliases.
fn shared() -> impl Iterator<Item = &'static Parameter> {
    let shared = PARAMETERS.iter().filter(|parameter| parameter.shared_as.is_some());
    shared.filter(|parameter| parameter.name != MIN_SLAVES.name)
}

/// Returns the names and values of the parameters that all agents share.
pub(in crate::engine) fn shared_settings(config: &Config) -> Vec<(String, String)> {
    shared().map(|parameter| (parameter.name.to_owned(), (parameter.get)(config))).collect()
}

/// Returns the agent's name and both values of each shared parameter that differs.
pub(in crate::engine) fn differences(
    here: &Config,
    there: &Config,
) -> impl Iterator<Item = (&'static str, [String; 2])> {
    shared().filter_map(move |parameter| {
        let values = [here, there].map(|config| format!("{:?}", (parameter.get)(config)));
        (values[0] != values[1]).then_some((parameter.shared_as?, values))
    })
}

/// Applies the values that another agent has sent for shared parameters.
pub(in crate::engine) fn apply_shared(config: &mut Config, settings: &[(String, String)]) {
    for (name, value) in settings {
        // A newer agent may send parameters or values that this one does not know.
        let parameter = Parameter::find(name.as_bytes()).filter(|it| it.shared_as.is_some());
        if parameter.is_none_or(|parameter| parameter.apply(config, value).is_err()) {
            tracing::debug!(name, value, "ignoring a setting from another agent");
        }
    }
}

/// Returns the main name of a shared parameter.
pub(in crate::engine) fn shared_name(name: &str) -> Option<&'static str> {
    let setting = Parameter::find(name.as_bytes())?.shared_as;
    Some(shared().find(|parameter| parameter.shared_as == setting)?.name)
}

fn get(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let patterns: Vec<_> = args[2..].iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let matches = |parameter: &&Parameter| {
        patterns.iter().any(|pattern| glob_matches(pattern, parameter.name.as_bytes()))
    };
    let parameters: Vec<_> = PARAMETERS.iter().filter(matches).collect();
    let reply = &mut engine.clients[id].output.reply;
    reply.map(parameters.len());
    for parameter in parameters {
        reply.bulk(parameter.name.as_bytes());
        reply.bulk((parameter.get)(&engine.config).as_bytes());
    }
    Ok(())
}

/// Changes all of the parameters, or none.
fn set(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(Error::SYNTAX) };
    let (mut config, mut changed) = (engine.config.clone(), Vec::<&Parameter>::new());
    for &[name, value] in pairs {
        let parameter = Parameter::find(name).ok_or_else(|| {
            Error::new(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                excerpt(name)
            ))
        })?;
        let result = if changed.iter().any(|earlier| earlier.name == parameter.name) {
            Err("duplicate parameter".to_owned())
        } else {
            parameter.apply(&mut config, &String::from_utf8_lossy(value))
        };
        result.map_err(|reason| {
            let name = parameter.name;
            Error::new(format!(
                "ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"
            ))
        })?;
        changed.push(parameter);
    }
    let shared = changed.into_iter().filter(|parameter| parameter.shared_as.is_some());
    let settings: Vec<_> =
        shared.map(|parameter| (parameter.name.to_owned(), (parameter.get)(&config))).collect();
    engine.config = config;
    if !settings.is_empty() {
        engine.override_settings(settings);
        engine.announce_overrides();
    }
    engine.clients[id].output.reply.ok();
    Ok(())
}

/// Affects only `INFO`: the exported metrics must never decrease.
fn reset_statistics(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.stats_at_reset = engine.stats();
    engine.monitor.reset_counters();
    engine.clients[id].output.reply.ok();
    Ok(())
}

fn rewrite(_: &mut Engine, _: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    Err(Error::fixed("ERR The server is running without a config file"))
}

fn parse<T: std::str::FromStr<Err = ParseSettingError>>(value: &str) -> Result<T, String> {
    value.parse().map_err(|error: ParseSettingError| error.to_string())
}

fn parse_count(value: &str, min: u32) -> Result<usize, String> {
    let number = parse_i64(value.as_bytes()).ok_or(NOT_INTEGER)?;
    let count =
        u32::try_from(number).ok().filter(|&count| count >= min).map(|count| count as usize);
    count.ok_or_else(|| format!("argument must be between {min} and {} inclusive", u32::MAX))
}

/// Parses a size with Redis' units, in which `k` is 1,000 and `kb` is 1,024.
fn parse_bytes(value: &str) -> Result<usize, String> {
    const UNITS: [(&str, usize); 8] = [
        ("", 1),
        ("b", 1),
        ("k", 1_000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    let (digits, unit) = value.split_at(value.bytes().take_while(u8::is_ascii_digit).count());
    let unit = UNITS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let bytes = unit.and_then(|(_, factor)| factor.checked_mul(digits.parse().ok()?));
    bytes.ok_or_else(|| "argument must be a memory value".to_owned())
}
