//! The URL of a source. No message repeats a part of it that could be a password.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use std::{env, fmt};

use percent_encoding::percent_decode_str;
use weft::text::excerpt;

use crate::follow::feed::CONNECT_TIMEOUT;
use crate::follow::source::name;

const FORM: &str = "write postgres://USER:PASSWORD@HOST:PORT/DATABASE, and escape each @ / ? # & \
                    within a part as %40 %2F %3F %23 %26";
const DEFAULT_PORT: u16 = 5432;
/// With the longest timeout, this bounds the time that a follower spends on one attempt.
const HOSTS_MAX: usize = 16;
const TIMEOUT_SECONDS_MAX: u64 = 60;
const SSL_MODES: &[&str] = &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
const SESSIONS: &[&str] =
    &["any", "read-write", "read-only", "primary", "standby", "prefer-standby"];
/// Each option, with the variable that is its default, and its values if they are few.
const OPTIONS: [(&str, &str, &[&str]); 18] = [
    ("application_name", "PGAPPNAME", &[]),
    ("channel_binding", "PGCHANNELBINDING", &["disable", "prefer", "require"]),
    ("connect_timeout", "PGCONNECT_TIMEOUT", &[]),
    ("dbname", "PGDATABASE", &[]),
    ("gssencmode", "PGGSSENCMODE", &["disable", "prefer"]),
    ("host", "PGHOST", &[]),
    ("hostaddr", "PGHOSTADDR", &[]),
    ("options", "PGOPTIONS", &[]),
    ("passfile", "PGPASSFILE", &[]),
    ("password", "PGPASSWORD", &[]),
    ("password_file", "", &[]),
    ("port", "PGPORT", &[]),
    ("sslcert", "PGSSLCERT", &[]),
    ("sslkey", "PGSSLKEY", &[]),
    ("sslmode", "PGSSLMODE", SSL_MODES),
    ("sslrootcert", "PGSSLROOTCERT", &[]),
    ("target_session_attrs", "PGTARGETSESSIONATTRS", SESSIONS),
    ("user", "PGUSER", &[]),
];
/// Options that tune another client or its pool, and have no bearing on security.
const IGNORED: &str = "client_encoding connection_limit fallback_application_name keepalives \
    keepalives_count keepalives_idle keepalives_interval pgbouncer pool_timeout \
    prepared_statement_cache_size schema socket_timeout sslnegotiation statement_cache_size supa \
    tcp_user_timeout uselibpqcompat workaround";

type Options = BTreeMap<&'static str, String>;

#[derive(Clone, PartialEq, Eq)]
pub(in crate::follow::source) struct Address {
    /// The host, port and database.
    pub(in crate::follow::source) name: String,
    pub(super) hosts: Vec<Host>,
    pub(super) host_timeout: Duration,
    options: Options,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Host {
    /// A hostname, an IP address, or the directory of a Unix socket.
    pub(super) name: String,
    pub(super) port: u16,
    /// Replaces the lookup of the name.
    pub(super) ip: Option<IpAddr>,
}

impl Address {
    pub(in crate::follow::source) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_with(text, |variable| env::var(variable).ok())
    }

    pub(super) fn parse_with(
        text: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let mut options = parse_url(&text.trim().replace(['\t', '\r', '\n'], ""))?;
        if options.contains_key("password") && options.contains_key("password_file") {
            return Err("it has both a password and `password_file`; keep one".to_owned());
        }
        for (option, variable, values) in OPTIONS {
            let default = environment(variable).filter(|it| !it.is_empty());
            let (origin, mut value) = match (default, options.remove(option)) {
                (Some(first), Some(last)) if option == "options" => (option, first + " " + &last),
                (_, Some(value)) => (option, value),
                (Some(value), None) => (variable, value),
                (None, None) => continue,
            };
            if !values.is_empty() {
                // The latter is how Heroku's guide for Node.js spells it.
                value = value.to_ascii_lowercase().replace("no-verify", "require");
                if !values.contains(&&*value) && origin == option {
                    return Err(format!("invalid `{option}`; use {}", values.join(", ")));
                } else if !values.contains(&&*value) {
                    // The variable may be meant for another client.
                    continue;
                }
            }
            options.insert(option, value);
        }
        let login = || whoami::username().unwrap_or_else(|_| "unknown".to_owned());
        let user = options.entry("user").or_insert_with(login).clone();
        let database = options.entry("dbname").or_insert(user).clone();
        options.entry("application_name").or_insert_with(|| "weft".to_owned());
        let default_port = environment("PGPORT").and_then(|it| it.parse().ok());
        let hosts = hosts(&options, default_port.unwrap_or(DEFAULT_PORT))?;
        let names = Vec::from_iter(hosts.iter().map(Host::to_string)).join(",");
        let name = format!("{names}/{database}");
        // Messages repeat these parts, and a mistyped delimiter would make a password one of them.
        let shown = format!("{name}{}", options["user"]);
        let is_unfit = shown.contains("password=") || shown.contains(char::is_control);
        if is_unfit || name::check(&database).is_err() {
            return Err(format!("invalid user, host or database name; {FORM}"));
        }
        let host_timeout = match options.get("connect_timeout").map(|it| it.trim().parse()) {
            None => CONNECT_TIMEOUT,
            Some(Ok(seconds @ 1..=TIMEOUT_SECONDS_MAX)) => Duration::from_secs(seconds),
            Some(Ok(_)) => Duration::from_secs(TIMEOUT_SECONDS_MAX),
            Some(Err(_)) => return Err("invalid `connect_timeout`; use whole seconds".to_owned()),
        };
        let address = Self { name, hosts, host_timeout, options };
        if address.get("sslrootcert") == Some("system") && address.ssl_mode() != "verify-full" {
            let cause = "anyone can get a certificate that `sslrootcert=system` accepts";
            return Err(format!("{cause}; use `sslmode=verify-full`, which checks its name"));
        }
        Ok(address)
    }

    pub(in crate::follow::source) fn host_count(&self) -> usize {
        self.hosts.len()
    }

    pub(super) fn get(&self, option: &str) -> Option<&str> {
        self.options.get(option).map(String::as_str)
    }

    pub(super) fn ssl_mode(&self) -> &'static str {
        let given = SSL_MODES.iter().find(|mode| self.get("sslmode") == Some(mode));
        let is_public = self.get("sslrootcert") == Some("system");
        given.unwrap_or(if is_public { &"verify-full" } else { &"prefer" })
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Host {
    pub(super) fn socket(&self) -> Option<String> {
        let is_socket = self.name.starts_with('/') && self.ip.is_none();
        is_socket.then(|| format!("{}/.s.PGSQL.{}", self.name, self.port))
    }

    /// Returns the name without the brackets of an IPv6 address.
    pub(super) fn bare_name(&self) -> &str {
        self.name.trim_matches(['[', ']'])
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.name, self.port)
    }
}

/// The `url` crate refuses several hosts, and a user without a host.
fn parse_url(text: &str) -> Result<Options, String> {
    let invalid = || format!("not a PostgreSQL URL; {FORM}");
    let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
    // SQLAlchemy adds the name of its driver.
    let scheme = scheme.split('+').next().unwrap_or_default().to_ascii_lowercase();
    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // After an unescaped delimiter, the rest of a password would pass for another part.
    if !["postgres", "postgresql", "postgis"].contains(&&*scheme) || tail.contains(['@', '#']) {
        return Err(invalid());
    }
    let decode = |part: &str| {
        let text = percent_decode_str(part).decode_utf8().ok().filter(|it| !it.contains('\0'));
        text.map(String::from).ok_or_else(|| "invalid % escape; write a % as %25".to_owned())
    };
    let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (path, query) = tail.split_once('?').unwrap_or((tail, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(split_port).unzip();
    let mut options = Options::from([
        ("user", decode(user)?),
        ("password", decode(password)?),
        ("host", decode(&hosts.join(","))?),
        ("port", ports.join(",")),
        ("dbname", decode(path.trim_start_matches('/'))?),
    ]);
    let mut is_after_password = false;
    for (number, pair) in (1..).zip(query.split('&').filter(|it| !it.is_empty())) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = match (decode(name)?, decode(&value.replace('+', " "))?) {
            (name, value) if name == "ssl" => ("sslmode".into(), value.replace("true", "require")),
            other => other,
        };
        if let Some((option, ..)) = OPTIONS.iter().find(|it| it.0 == name) {
            let earlier = options.entry(option).or_default();
            *earlier = match *option {
                "options" if !earlier.is_empty() => format!("{earlier} {value}"),
                // SQLAlchemy repeats `host=HOST:PORT`.
                "host" if !split_port(earlier.rsplit(',').next().unwrap_or("")).1.is_empty() => {
                    format!("{earlier},{value}")
                }
                _ => value,
            };
        } else if !IGNORED.split(' ').any(|it| it == name) {
            // The name could be the part of a password after an unescaped `&` or `?`.
            let is_safe = !is_after_password && pair.contains('=');
            let shown = if is_safe { excerpt(&name) } else { format!("number {number}") };
            let known = OPTIONS.map(|it| it.0).join(", ");
            return Err(format!("option {shown} is not supported; remove it, or use {known}"));
        }
        is_after_password |= name == "password";
    }
    options.retain(|_, value| !value.is_empty());
    Ok(options)
}

/// The port is empty if there is none. A path or an IPv6 address can contain colons.
fn split_port(host: &str) -> (&str, &str) {
    let is_name = |name: &str| name.ends_with(']') || !name.contains([':', '/']);
    host.rsplit_once(':').filter(|(name, _)| is_name(name)).unwrap_or((host, ""))
}

fn hosts(options: &Options, default_port: u16) -> Result<Vec<Host>, String> {
    let list = |option| Vec::from_iter(options.get(option).map_or("", String::as_str).split(','));
    let lists = ["host", "port", "hostaddr"].map(list);
    let count = lists[0].len().max(lists[2].len());
    if count > HOSTS_MAX || lists.iter().any(|it| it.len() != count && it.len() != 1) {
        return Err(format!("name up to {HOSTS_MAX} hosts, with one port for all or one for each"));
    }
    let invalid = |part| format!("invalid {part}; {FORM}");
    let hosts = (0..count).map(|at| {
        let [name, port, ip] = lists.each_ref().map(|list| list[at % list.len()]);
        let (name, own_port) = split_port(name);
        let port = [own_port, port].into_iter().find(|it| !it.is_empty());
        let port = port.map_or(Ok(default_port), str::parse).map_err(|_| invalid("port"))?;
        let ip =
            (!ip.is_empty()).then(|| ip.parse()).transpose().map_err(|_| invalid("hostaddr"))?;
        let name = match name.chars().next() {
            None => default_host(default_port).to_owned(),
            Some('[') => url::Host::parse(name).map_err(|_| invalid("host"))?.to_string(),
            Some(first) if first == '/' || !name.contains(':') => name.to_owned(),
            Some(_) => name.parse::<IpAddr>().map(|_| name.into()).map_err(|_| invalid("host"))?,
        };
        Ok(Host { name, port, ip })
    });
    hosts.collect()
}

fn default_host(port: u16) -> &'static str {
    let has_socket = |path: &&str| Path::new(path).join(format!(".s.PGSQL.{port}")).exists();
    ["/var/run/postgresql", "/private/tmp", "/tmp"]
        .into_iter()
        .find(has_socket)
        .unwrap_or("localhost")
}
