//! [`ServerUrl`]: the address, credentials and options of a server.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::BrokerError;

/// The options that every scheme accepts.
const COMMON_OPTIONS: [&str; 4] = ["ca_file", "cert_file", "key_file", "password_file"];
/// Maximum size of a file with a password or certificates.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The URL of a broker, lock server or external cache.
///
/// ```text
/// SCHEME://[[USER][:PASSWORD]@]HOST[:PORT][,HOST[:PORT]...][/PATH][?OPTION=VALUE[&...]]
/// ```
///
/// Several servers can also be a list of URLs of one scheme, such as `nats://a,nats://b`.
///
/// The credentials end at the last `@`. `%XX` escapes are decoded everywhere but in hosts. A scheme
/// that ends in `+tls` selects TLS, as do `rediss` and `tls`, which are `redis+tls` and `nats+tls`.
/// `valkey` and `valkeys` mean the same as `redis` and `rediss`.
///
/// | Option | Meaning |
/// | --- | --- |
/// | `password_file` | A file that contains the password. It is read for each connection. |
/// | `ca_file` | PEM certificates to trust instead of the system's |
/// | `cert_file`, `key_file` | A PEM client certificate and its private key |
///
/// `Display`, `Debug` and parse errors omit the credentials and the values of options.
#[derive(Clone, PartialEq, Eq)]
pub struct ServerUrl {
    scheme: String,
    user: Option<String>,
    password: Option<String>,
    hosts: Vec<(String, Option<u16>)>,
    path: String,
    options: BTreeMap<String, String>,
}

fn invalid(problem: impl fmt::Display) -> BrokerError {
    BrokerError::misconfigured(format_args!("invalid URL: {problem}"))
}

fn decode(text: &str) -> Result<String, BrokerError> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| invalid("an escape is not UTF-8; write a literal % as %25"))?.into())
}

/// Never quotes `text`, which is a password if the URL lacks its `@HOST`.
fn parse_host(text: &str) -> Result<(String, Option<u16>), BrokerError> {
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((ip, port)) if ip.parse::<IpAddr>().is_ok() => (ip, port),
        _ => {
            let (name, port) = text.split_at(text.find(':').unwrap_or(text.len()));
            let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            if name.is_empty() || !name.chars().all(is_valid) {
                return Err(invalid("a host is missing or malformed; write HOST or [IPV6]"));
            }
            (name, port)
        }
    };
    let number = port.strip_prefix(':').and_then(|port| port.parse().ok()).filter(|&port| port > 0);
    if number.is_none() && !port.is_empty() {
        return Err(invalid("a port is not a number from 1 to 65535; write HOST:PORT"));
    }
    Ok((host.to_owned(), number))
}

impl FromStr for ServerUrl {
    type Err = BrokerError;

    fn from_str(text: &str) -> Result<Self, BrokerError> {
        let scheme = weft::text::trim(text).split_inclusive("://").next().unwrap_or_default();
        let next_url = |text: &str| {
            let mut commas = text.match_indices(',').map(|(at, _)| at);
            commas.find(|at| text[at + 1..].trim_start().starts_with(scheme)).unwrap_or(text.len())
        };
        let (first, mut rest) = text.split_at(next_url(text));
        let mut url = Self::parse_one(first)?;
        while let Some(list) = rest.strip_prefix(',') {
            let next;
            (next, rest) = list.split_at(next_url(list));
            url.add_servers(Self::parse_one(next)?)?;
        }
        url.check_common_options()?;
        Ok(url)
    }
}

impl ServerUrl {
    /// Adds the hosts of a further URL in a list. Any of the URLs can give the other parts.
    fn add_servers(&mut self, other: Self) -> Result<(), BrokerError> {
        fn unite<T: Default + PartialEq>(own: &mut T, other: T) -> bool {
            if *own == T::default() {
                *own = other;
                return true;
            }
            other == T::default() || other == *own
        }
        self.hosts.extend(other.hosts);
        let agree = unite(&mut self.user, other.user)
            && unite(&mut self.password, other.password)
            && unite(&mut self.path, other.path)
            && unite(&mut self.options, other.options);
        let problem = "its servers have different credentials, paths or options; give them once";
        if agree { Ok(()) } else { Err(invalid(problem)) }
    }

    fn parse_one(url: &str) -> Result<Self, BrokerError> {
        let is_word = |text: &str, extra: char| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == extra)
        };
        let parts = url.trim_start_matches('\u{feff}').trim().split_once("://");
        let Some((scheme, rest)) = parts.filter(|(scheme, _)| is_word(scheme, '+')) else {
            return Err(invalid("it has no scheme; write it like redis://HOST:PORT"));
        };
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if credentials.split_once('?').is_some_and(|(_, query)| query.contains('=')) {
            return Err(invalid(
                "it is ambiguous; write `@` in an option as %40, and `?` in a password as %3F",
            ));
        }
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        if hosts.ends_with(':') && path.starts_with('/') {
            return Err(invalid("it has a second scheme; separate URLs of one scheme by commas"));
        }
        let mut options = BTreeMap::new();
        for option in query.split('&').filter(|option| !option.is_empty()) {
            let Some((name, value)) = option.split_once('=').filter(|(name, _)| is_word(name, '_'))
            else {
                return Err(invalid("an option is malformed; write ?NAME=VALUE&NAME=VALUE"));
            };
            if options.insert(name.to_owned(), decode(value)?).is_some() {
                return Err(invalid(format_args!("the option `{name}` is repeated; keep one")));
            }
        }
        Ok(Self {
            scheme: scheme.to_ascii_lowercase(),
            user: Some(decode(user)?).filter(|user| !user.is_empty()),
            password: Some(decode(password)?).filter(|password| !password.is_empty()),
            hosts: hosts.split(',').map(str::trim).map(parse_host).collect::<Result<_, _>>()?,
            path: decode(path)?,
            options,
        })
    }

    fn check_common_options(&self) -> Result<(), BrokerError> {
        let has = |name| self.options.contains_key(name);
        if self.password.is_some() && has("password_file") {
            return Err(invalid("it has both a password and `password_file`; keep one"));
        }
        if has("cert_file") != has("key_file") {
            return Err(invalid(
                "a client certificate has two files; set `cert_file` and `key_file`",
            ));
        }
        if !self.uses_tls() && (has("ca_file") || has("cert_file")) {
            let scheme = &self.scheme;
            return Err(invalid(format_args!("certificates need TLS; use {scheme}+tls://")));
        }
        Ok(())
    }

    /// Returns the whole scheme in lower case, such as `redis+cluster+tls`.
    #[must_use]
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the kind of server that the scheme names, such as `redis`.
    #[must_use]
    pub fn product(&self) -> &str {
        match self.scheme.split('+').next().unwrap_or_default() {
            "rediss" | "valkey" | "valkeys" => "redis",
            "tls" => "nats",
            product => product,
        }
    }

    /// Returns the parts of the scheme other than the product and `tls`, such as `cluster`.
    pub fn variants(&self) -> impl Iterator<Item = &str> {
        self.scheme.split('+').skip(1).filter(|part| *part != "tls")
    }

    /// Returns `true` if the scheme selects TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.scheme.split('+').any(|part| ["tls", "rediss", "valkeys", "https"].contains(&part))
    }

    /// Returns the user name, which some servers take as a secret token.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns the password, from the URL or from its `password_file`.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read, or does not contain one line of text.
    pub fn password(&self) -> Result<Option<String>, BrokerError> {
        let Some(text) = self.read_file("password_file")? else { return Ok(self.password.clone()) };
        match text.trim() {
            password if password.lines().count() == 1 => Ok(Some(password.to_owned())),
            _ => Err(BrokerError::misconfigured(
                "`password_file` is empty or has several lines; put only the password in it",
            )),
        }
    }

    /// Returns each host and its port, if it has one. IPv6 addresses have no brackets.
    pub fn hosts(&self) -> impl Iterator<Item = (&str, Option<u16>)> {
        self.hosts.iter().map(|(host, port)| (host.as_str(), *port))
    }

    /// Returns each host as `HOST:PORT`, with brackets around an IPv6 address.
    #[must_use]
    pub fn addresses(&self, default_port: u16) -> Vec<String> {
        self.hosts().map(|(host, port)| join(host, Some(port.unwrap_or(default_port)))).collect()
    }

    /// Returns `true` if every host is a loopback address or `localhost`.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.hosts().all(|(host, _)| {
            host.eq_ignore_ascii_case("localhost")
                || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        })
    }

    /// Returns the path without its leading slash.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the value of an option.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Checks that the URL has only the common options and those in `known`.
    ///
    /// # Errors
    ///
    /// Returns an error that names the first other option and lists the valid ones.
    pub fn check_options(&self, known: &[&str]) -> Result<(), BrokerError> {
        let known = [known, &COMMON_OPTIONS].concat();
        match self.options.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                Err(invalid(format_args!("unknown option `{name}`; use {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    /// Reads the text file that `option` names, without its byte order mark. Returns `None` if the
    /// option is not set.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read, is not text or is larger than 4 MiB.
    pub fn read_file(&self, option: &str) -> Result<Option<String>, BrokerError> {
        let Some(path) = self.option(option).map(Path::new) else { return Ok(None) };
        // `read_text` allocates and wipes its whole limit, which is too slow for each connection.
        // The margin allows for a file that is replaced, or that reports no size.
        let bytes = path.metadata().map_or(0, |metadata| metadata.len()).saturating_add(16 * 1024);
        weft::file::read_text(path, bytes.min(FILE_BYTES_MAX)).map(Some).map_err(|error| {
            let problem = format!("cannot read `{option}` {path:?}: {error}");
            BrokerError::misconfigured(problem + "; check the path and its permissions")
        })
    }
}

fn join(host: &str, port: Option<u16>) -> String {
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    if host.contains(':') { format!("[{host}]{port}") } else { format!("{host}{port}") }
}

impl fmt::Display for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<String> = self.hosts().map(|(host, port)| join(host, port)).collect();
        // Sinks identify their targets by this text, so both spellings must give the same.
        write!(f, "{}://{}", self.scheme.replacen("valkey", "redis", 1), hosts.join(","))?;
        if self.path.is_empty() { Ok(()) } else { write!(f, "/{}", self.path.escape_debug()) }
    }
}

impl fmt::Debug for ServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServerUrl({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valkey_and_redis_name_one_target() {
        let shown = |url: &str| url.parse::<ServerUrl>().unwrap().to_string();
        assert_eq!(shown("valkeys+cluster://a:1"), shown("rediss+cluster://a:1"));
    }

    #[test]
    fn parts_are_decoded_and_secrets_are_hidden() {
        let text =
            "\u{feff} Rediss+cluster://ann:p@s/s?%25@a.internal:7000,[::1]/2?ca_file=a%20b\r\n";
        let url: ServerUrl = text.parse().unwrap();
        assert_eq!((url.product(), url.uses_tls()), ("redis", true));
        assert_eq!(url.variants().collect::<Vec<_>>(), ["cluster"]);
        assert_eq!(
            (url.user(), url.password().unwrap().as_deref()),
            (Some("ann"), Some("p@s/s?%"))
        );
        assert_eq!(url.addresses(6379), ["a.internal:7000", "[::1]:6379"]);
        assert_eq!((url.path(), url.option("ca_file")), ("2", Some("a b")));
        assert_eq!(format!("{url:?}"), "ServerUrl(rediss+cluster://a.internal:7000,[::1]/2)");
        assert!(!url.is_local());
        assert!("nats://LocalHost,127.0.0.2,[::1]:1".parse::<ServerUrl>().unwrap().is_local());
    }

    #[test]
    fn list_of_urls_equals_a_list_of_hosts() {
        for (list, single) in [
            ("nats://a:4222,nats://b:4222", "nats://a:4222,b:4222"),
            ("nats://u:p@a, nats://u:p@b/, nats://c, d", "nats://u:p@a,b,c,d"),
            ("tls://a,tls://b?ca_file=x", "tls://a,b?ca_file=x"),
        ] {
            assert_eq!(list.parse::<ServerUrl>().unwrap(), single.parse().unwrap());
        }
    }

    #[test]
    fn errors_name_the_cause_and_hide_the_secret() {
        for (text, cause) in [
            ("hunter2", "no scheme"),
            ("ann:hunter2@host://x", "no scheme"),
            ("redis://ann:hunter2", "port"),
            ("redis://:hunter2", "host"),
            ("nats://u:hunter2@a,nats://u:other@b", "different credentials"),
            ("nats://:hunter2@a,tls://b", "one scheme"),
            ("redis://:hunter2@", "host"),
            ("redis://:hunter2@host:0", "port"),
            ("redis://:hunter2@ho st", "host"),
            ("redis://:hunter2%ff@host", "UTF-8"),
            ("redis://host?password=p@hunter2", "%40"),
            ("redis://host?hunter2", "option is malformed"),
            ("redis://host?a=hunter2&a=1", "repeated"),
            ("redis://:hunter2@host?password_file=x", "keep one"),
            ("redis://:hunter2@host?ca_file=x", "redis+tls://"),
            ("rediss://:hunter2@host?cert_file=x", "key_file"),
            ("redis://host?password=hunter2", "unknown option `password`"),
        ] {
            let checked = text.parse().and_then(|url: ServerUrl| url.check_options(&[]));
            let error = checked.unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn password_file_may_have_a_byte_order_mark_and_line_ending() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pass word");
        let url: ServerUrl = format!("redis://h?password_file={}", path.display()).parse().unwrap();
        assert!(url.password().unwrap_err().to_string().contains("pass word"));
        std::fs::write(&path, "\u{feff}hunter2\r\n").unwrap();
        assert_eq!(url.password().unwrap().as_deref(), Some("hunter2"));
        for content in ["", "hunter2\nhunter2"] {
            std::fs::write(&path, content).unwrap();
            assert!(url.password().unwrap_err().to_string().contains("only the password"));
        }
    }
}
