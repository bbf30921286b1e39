//! [`Target`]: the meaning of a [`ServerUrl`] for Redis.

use std::sync::Arc;

use redis::io::tcp::TcpSettings;
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, IntoConnectionInfo as _, RedisConnectionInfo,
    TlsCertificates,
};

use super::errors::classify;
use super::membership::Membership;
use crate::{BrokerError, ServerUrl, tls};

const REDIS_PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;
const SENTINEL_OPTIONS: [&str; 2] = ["sentinel_password_file", "sentinel_user"];

/// A host and a port.
pub(super) type Address = (String, u16);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Topology {
    Standalone,
    Cluster,
    Sentinel { primary: String },
}

/// A Redis deployment. Its methods read the URL's files on each call, to pick up rotated secrets.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) url: ServerUrl,
    pub(super) topology: Topology,
    pub(super) membership: Arc<Membership>,
    database: u32,
}

/// Checks a URL and its files without connecting. `options` are the caller's own options.
pub(crate) fn check_url(url: &ServerUrl, options: &[&str]) -> Result<(), BrokerError> {
    let target = Target::new(url.clone())?;
    if matches!(target.topology, Topology::Sentinel { .. }) {
        url.check_options(&[options, &SENTINEL_OPTIONS].concat())?;
        target.sentinel_login()?;
    } else {
        url.check_options(options)?;
        target.login()?;
    }
    target.certificates().map(drop)
}

fn invalid(problem: &str) -> BrokerError {
    BrokerError::misconfigured(format_args!("invalid URL: {problem}"))
}

impl Target {
    pub(super) fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        let variants: Vec<&str> = url.variants().filter(|variant| *variant != "streams").collect();
        let path = url.path().trim_end_matches('/');
        let (topology, database) = match (url.product(), &variants[..]) {
            ("redis", []) if url.hosts().count() > 1 => {
                return Err(invalid("several hosts need redis+cluster:// or redis+sentinel://"));
            }
            ("redis", []) => (Topology::Standalone, path),
            ("redis", ["cluster"]) if matches!(path, "" | "0") => (Topology::Cluster, ""),
            ("redis", ["cluster"]) => {
                return Err(invalid("a Redis Cluster has only database 0; remove the path"));
            }
            ("redis", ["sentinel"]) => match path.split_once('/').unwrap_or((path, "")) {
                ("", _) => {
                    return Err(invalid(
                        "the primary's name is missing; write redis+sentinel://HOST/NAME",
                    ));
                }
                (name, database) => (Topology::Sentinel { primary: name.to_owned() }, database),
            },
            _ => {
                return Err(invalid(&format!(
                    "unknown Redis scheme `{}`; use redis or rediss, optionally with +streams and \
                     one of +cluster and +sentinel",
                    url.scheme()
                )));
            }
        };
        let database = if database.is_empty() { Ok(0) } else { database.parse() };
        let database =
            database.map_err(|_| invalid("the database is not a number; write it like /0"))?;
        Ok(Self { membership: Arc::new(Membership::new(&url)), url, topology, database })
    }

    /// Returns the addresses in the URL.
    pub(super) fn seeds(&self) -> Vec<Address> {
        let default = match self.topology {
            Topology::Standalone | Topology::Cluster => REDIS_PORT,
            Topology::Sentinel { .. } => SENTINEL_PORT,
        };
        self.url.hosts().map(|(host, port)| (host.to_owned(), port.unwrap_or(default))).collect()
    }

    /// Returns the credentials and database for a server that holds data.
    pub(super) fn login(&self) -> Result<RedisConnectionInfo, BrokerError> {
        Ok(credentials(self.url.user(), self.url.password()?).set_db(self.database.into()))
    }

    /// Returns the credentials for a Sentinel that demands some.
    pub(super) fn sentinel_login(&self) -> Result<RedisConnectionInfo, BrokerError> {
        let (user, password) = (self.url.option("sentinel_user"), self.url.password()?);
        Ok(match self.url.read_file("sentinel_password_file")? {
            Some(text) => credentials(user, Some(text.trim().to_owned())),
            None => credentials(user.or_else(|| self.url.user()), password),
        })
    }

    /// Returns the TLS settings in the client's form, or `None` without TLS.
    pub(super) fn certificates(&self) -> Result<Option<TlsCertificates>, BrokerError> {
        // The client builds its own configuration. This one checks the files with better errors,
        // and installs the cryptography provider that the client relies on.
        if tls::client_config(&self.url)?.is_none() {
            return Ok(None);
        }
        let read = |option| self.url.read_file(option).map(|text| text.map(String::into_bytes));
        let client_tls = read("cert_file")?
            .zip(read("key_file")?)
            .map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
        Ok(Some(TlsCertificates { client_tls, root_cert: read("ca_file")? }))
    }

    /// Returns a client for one server, without connecting.
    pub(super) fn client(
        &self,
        (host, port): Address,
        login: RedisConnectionInfo,
    ) -> Result<Client, BrokerError> {
        let address = if self.url.uses_tls() {
            ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
        } else {
            ConnectionAddr::Tcp(host, port)
        };
        let info = address.into_connection_info().map_err(classify)?;
        let info = info.set_redis_settings(login).set_tcp_settings(tcp_settings());
        match self.certificates()? {
            Some(certificates) => Client::build_with_tls(info, certificates),
            None => Client::open(info),
        }
        .map_err(classify)
    }
}

/// Turns off Nagle's algorithm, which the client leaves on. Commands are already batched.
pub(super) fn tcp_settings() -> TcpSettings {
    TcpSettings::default().set_nodelay(true)
}

fn credentials(user: Option<&str>, password: Option<String>) -> RedisConnectionInfo {
    let anonymous = RedisConnectionInfo::default();
    match (user, password) {
        (None, None) => anonymous,
        (None, Some(password)) => anonymous.set_password(password),
        // Without a password, the client would skip `AUTH` and act as the default user.
        (Some(user), password) => {
            anonymous.set_username(user).set_password(password.unwrap_or_default())
        }
    }
}
