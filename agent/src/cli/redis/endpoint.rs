//! Parses a server's URL. A part that may select other data is obeyed or refused, never ignored.

use std::collections::BTreeMap;

use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, RedisConnectionInfo};
use weft::text::{excerpt, trim};

const FORM: &str = "use redis://[USER:PASSWORD@]HOST:PORT[/DB], rediss://... or unix:PATH";

/// Parts of the names of options with which client libraries select a database or some of its keys.
const SELECTORS: [&str; 6] = ["db", "database", "select", "virtual", "prefix", "namespace"];
/// Parts of the names of options that only tune a client library.
const TUNING: [&str; 13] = [
    "client",
    "conn",
    "decode",
    "family",
    "idle",
    "interval",
    "keepalive",
    "max",
    "pool",
    "protocol",
    "retr",
    "socket",
    "timeout",
];

pub(super) struct Endpoint {
    /// The same server and database with each set of credentials to try, in order.
    pub(super) logins: Vec<ConnectionInfo>,
    pub(super) named_db: Option<i64>,
    /// The unknown options, quoted.
    pub(super) ignored: Vec<String>,
}

impl Endpoint {
    /// `inherited` is the password in the environment. An error never repeats a password.
    pub(super) fn parse(text: &str, inherited: Option<&str>) -> Result<Self, String> {
        let url = redis::parse_redis_url(&to_url(trim(text))).ok_or(FORM)?;
        let info =
            url.clone().into_connection_info().map_err(|error| format!("{error}; {FORM}"))?;
        let (names_db, example) = match info.addr() {
            ConnectionAddr::Unix(_) => (url.query_pairs().any(|it| it.0 == "db"), "unix:PATH?db=2"),
            _ => (!url.path().trim_matches('/').is_empty(), "redis://HOST:PORT/2"),
        };
        let named_db = names_db.then(|| info.redis_settings().db());
        if !names_db && url.fragment().is_some_and(|text| !text.is_empty()) {
            return Err("remove the text after '#', or write a '#' in a password as %23".to_owned());
        }
        let (mut credentials, mut ignored) = (BTreeMap::new(), Vec::new());
        for (name, value) in url.query_pairs() {
            let (name, number) = (name.to_lowercase(), value.trim_matches('/').parse::<i64>().ok());
            let is_among = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
            let may_select = if is_among(&SELECTORS) {
                !names_db || number != named_db
            } else {
                let hides_more = name.contains('/') || value.contains('=');
                !names_db && (hides_more || number.is_some() && !is_among(&TUNING))
            };
            match &*name {
                "user" | "username" => _ = credentials.insert("user", value),
                "pass" | "password" => _ = credentials.insert("password", value),
                _ if may_select => {
                    return Err(format!(
                        "the option {} is not supported; remove it, and give a database as in \
                         {example}",
                        excerpt(&name)
                    ));
                }
                _ if is_among(&SELECTORS) || is_among(&TUNING) => {}
                _ => ignored.push(excerpt(&name)),
            }
        }
        let [user, password] = ["user", "password"].map(|it| credentials.get(it).map(|it| &**it));
        Ok(Self { logins: logins(&info, user, password, inherited), named_db, ignored })
    }
}

/// Only `USER:PASSWORD@` is binding. With the other forms, a server without passwords works too.
fn logins(
    info: &ConnectionInfo,
    user: Option<&str>,
    password: Option<&str>,
    inherited: Option<&str>,
) -> Vec<ConnectionInfo> {
    let given = info.redis_settings();
    let anonymous = RedisConnectionInfo::default().set_db(given.db());
    let user = given.username().or(user);
    let named = user.into_iter().fold(anonymous.clone(), RedisConnectionInfo::set_username);
    let with = |password: &str| named.clone().set_password(password);
    let all = match (given.password(), password, user) {
        (Some(password), ..) => vec![Some(with(password))],
        (None, Some(password), _) => vec![Some(with(password)), Some(anonymous)],
        // As for redis-cli, a single word before the '@' can be the password.
        (None, None, Some(word)) => {
            vec![inherited.map(with), Some(anonymous.clone().set_password(word)), Some(anonymous)]
        }
        // The variable may be meant for the other server, so it is sent only on demand.
        (None, None, None) => vec![Some(anonymous), inherited.map(with)],
    };
    all.into_iter().flatten().map(|login| info.clone().set_redis_settings(login)).collect()
}

/// Accepts the addresses of `weft agent --resp` too.
fn to_url(text: &str) -> String {
    match text.strip_prefix("unix:") {
        _ if text.contains("://") => text.to_owned(),
        Some(path) => format!("unix://{}", std::path::absolute(path).unwrap_or_default().display()),
        None if text.parse::<u16>().is_ok() => format!("redis://127.0.0.1:{text}"),
        None => format!("redis://{text}"),
    }
}
