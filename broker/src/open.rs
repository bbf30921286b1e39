//! Selects a broker adapter by the scheme of a URL.

use crate::{BrokerError, DynBroker, ServerUrl};

/// Returns the adapter for a [broker URL](ServerUrl), without connecting.
///
/// # Errors
///
/// Returns an error if the URL is invalid, a file that it names cannot be used, or the feature for
/// its scheme is disabled. The message does not contain the password.
pub fn from_url(url: &str) -> Result<DynBroker, BrokerError> {
    let url: ServerUrl = url.parse()?;
    match url.product() {
        #[cfg(feature = "redis")]
        "redis" => crate::RedisBroker::new(url).map(DynBroker::new),
        #[cfg(feature = "nats")]
        "nats" => crate::NatsBroker::new(url).map(DynBroker::new),
        #[cfg(feature = "kafka")]
        "kafka" => crate::KafkaBroker::new(url).map(DynBroker::new),
        product if ["redis", "nats", "kafka"].contains(&product) => {
            Err(BrokerError::misconfigured(format_args!(
                "this build has no adapter for {product}; enable the `{product}` feature of weft-broker"
            )))
        }
        _ => Err(BrokerError::misconfigured(format_args!(
            "unknown broker scheme `{}`; use redis://, nats:// or kafka://",
            url.scheme()
        ))),
    }
}
