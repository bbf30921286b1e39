//! Reads the secrets that an agent's configuration refers to.

use weft::Key;

use crate::config::{AgentConfig, ConfigError, LinkKeys, read_keys, read_link_keys};
use crate::http::BearerToken;

/// The parts of the configuration that come from secret files or variables.
pub(super) struct Secrets {
    pub(super) keys: Vec<Key>,
    pub(super) link_keys: LinkKeys,
    pub(super) token: Option<BearerToken>,
    /// The settings of the Redis-protocol server, which include its users.
    pub(super) resp: weft_resp::Config,
}

/// Reads the mesh keys, link keys, bearer token and users from their files or variables.
pub(super) fn read_secrets(config: &AgentConfig) -> Result<Secrets, ConfigError> {
    let keys = read_keys(&config.keys)?;
    let link_keys = read_link_keys(&config.link_key, &config.links.value, keys.first())?;
    let token = config.http_token.read(BearerToken::new)?;
    Ok(Secrets { keys, link_keys, token, resp: config.resp.read(config.replicated_limit.value)? })
}
