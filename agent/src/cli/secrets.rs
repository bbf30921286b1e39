//! Reads the secrets that an agent's configuration refers to.

use weft::Key;
use weft::broker::DynBroker;

use crate::config::{AgentConfig, ConfigError, LinkKeys, open_broker, read_keys, read_link_keys};
use crate::http::BearerToken;

/// The parts of the configuration that come from secret files or variables.
pub(super) struct Secrets {
    pub(super) keys: Vec<Key>,
    pub(super) link_keys: LinkKeys,
    pub(super) broker: Option<DynBroker>,
    pub(super) gateway_broker: Option<DynBroker>,
    #[cfg(feature = "brokers")]
    pub(super) sinks: Vec<weft_broker::sink::SinkBuilder>,
    pub(super) token: Option<BearerToken>,
    /// The settings of the Redis-protocol server, which include its users.
    pub(super) resp: weft_resp::Config,
}

/// Reads the mesh keys, link keys, bearer token, users and the credentials of servers.
pub(super) fn read_secrets(config: &AgentConfig) -> Result<Secrets, ConfigError> {
    let keys = read_keys(&config.keys)?;
    let link_keys = read_link_keys(&config.link_key, &config.links.value, keys.first())?;
    let token = config.http_token.read(BearerToken::new)?;
    let resp = config.resp.read(config.replicated_limit.value)?;
    let (broker, gateway_broker) =
        (open_broker(&config.broker)?, open_broker(&config.gateway_broker)?);
    #[cfg(feature = "postgres")]
    crate::config::source::check_password_files(&config.sources)?;
    Ok(Secrets {
        keys,
        link_keys,
        broker,
        gateway_broker,
        #[cfg(feature = "brokers")]
        sinks: crate::config::open_sinks(config)?,
        token,
        resp,
    })
}
