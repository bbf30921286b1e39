//! Resolves the agent's address.

use ureq::Error;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// Parses an IP address directly. The default resolver starts a thread for every request, even on
/// an open connection, which delays the handover of a lock on a busy host.
#[derive(Debug)]
pub(super) struct AgentResolver;

impl Resolver for AgentResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let Some(addr) = uri.authority().and_then(|host| host.as_str().parse().ok()) else {
            return DefaultResolver::default().resolve(uri, config, timeout);
        };
        let mut addrs = self.empty();
        addrs.push(addr);
        Ok(addrs)
    }
}
