//! [`Sentinel`]: asks one Redis Sentinel for the address of a primary.

use redis::aio::MultiplexedConnection;
use redis::cmd;

use super::errors::classify;
use super::target::Address;
use crate::BrokerError;

/// A connection to a Sentinel, and its first response.
#[cfg_attr(not(feature = "locks"), expect(dead_code, reason = "only locks ask again"))]
pub(crate) struct Sentinel {
    connection: MultiplexedConnection,
    name: String,
    pub(crate) primary: Address,
}

impl Sentinel {
    pub(super) async fn ask(
        mut connection: MultiplexedConnection,
        name: &str,
    ) -> Result<Self, BrokerError> {
        let mut query = cmd("SENTINEL");
        query.arg("GET-MASTER-ADDR-BY-NAME").arg(name);
        match query.query_async(&mut connection).await.map_err(classify)? {
            Some(primary) => Ok(Self { connection, name: name.to_owned(), primary }),
            None => Err(BrokerError::misconfigured(format_args!(
                "the Sentinel knows no primary named {name:?}; use the name from its `sentinel \
                 monitor`"
            ))),
        }
    }

    /// Returns `true` if the Sentinel now names another primary.
    #[cfg(feature = "locks")]
    pub(crate) async fn has_switched(&self) -> Result<bool, BrokerError> {
        Ok(Self::ask(self.connection.clone(), &self.name).await?.primary != self.primary)
    }
}
