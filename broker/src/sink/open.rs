//! Selects a sink by the scheme of a URL.

use super::target::{Accepts, DynSink, Sink as _};
use crate::{BrokerError, ServerUrl};

/// Returns the sink for `url`, without connecting. It puts `prefix` before every key.
///
/// | URL | Sink |
/// | --- | --- |
/// | `redis://HOST` | `RedisSink` |
/// | `memcached://HOST,...` | `MemcachedSink` |
/// | `s3+tls://HOST/BUCKET?region=REGION` | `S3Sink` |
/// | `https://HOST/PATH/{key}` | `HttpSink`, with its default settings |
/// | `redis+streams://HOST?stream=NAME` | `RedisStreamSink` |
/// | `nats://HOST?stream=NAME` | `JetStreamSink` |
///
/// # Errors
///
/// Returns an error if the URL is invalid, a file that it names cannot be used, the feature for its
/// scheme is disabled, or a stream is given a prefix. The message does not contain the password.
pub fn from_url(url: &str, prefix: &str) -> Result<DynSink, BrokerError> {
    let scheme = url.trim_start_matches('\u{feff}').trim().split("://").next().unwrap_or_default();
    // A template has a query of its own, which `ServerUrl` would reject.
    if scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https") {
        #[cfg(feature = "http")]
        return Ok(DynSink::new(super::http::HttpSink::new(url)?.prefix(prefix)));
        #[cfg(not(feature = "http"))]
        return Err(disabled("http"));
    }
    let url: ServerUrl = url.parse()?;
    let sink = match url.product() {
        #[cfg(feature = "redis")]
        "redis" if url.variants().any(|variant| variant == "streams") => {
            super::redis_stream::RedisStreamSink::new(url).map(DynSink::new)
        }
        #[cfg(feature = "redis")]
        "redis" => super::redis_keys::RedisSink::new(url, prefix).map(DynSink::new),
        #[cfg(feature = "memcached")]
        "memcached" => super::memcached::MemcachedSink::new(url, prefix).map(DynSink::new),
        #[cfg(feature = "s3")]
        "s3" => super::s3::S3Sink::new(url, prefix).map(DynSink::new),
        #[cfg(feature = "nats")]
        "nats" => super::jetstream::JetStreamSink::new(url).map(DynSink::new),
        product if ["memcached", "nats", "redis", "s3"].contains(&product) => {
            Err::<DynSink, _>(disabled(product))
        }
        _ => Err(BrokerError::misconfigured(format_args!(
            "unknown sink scheme `{}`; use redis://, memcached://, s3+tls://, https://, \
             redis+streams:// or nats://",
            url.scheme()
        ))),
    }?;
    if sink.info().accepts == Accepts::Events && !prefix.is_empty() {
        return Err(BrokerError::misconfigured(
            "a stream receives the keys unchanged; remove the sink's prefix",
        ));
    }
    Ok(sink)
}

fn disabled(feature: &str) -> BrokerError {
    BrokerError::misconfigured(format_args!(
        "this build has no sink for {feature}; enable the `{feature}` feature of weft-broker"
    ))
}
