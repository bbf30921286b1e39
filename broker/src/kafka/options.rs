//! Turns a Kafka URL into a topic and the settings of the client.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use rskafka::BackoffConfig;
use rskafka::client::{ClientBuilder, Credentials, OauthBearerCredentials, SaslConfig};

use crate::{BrokerError, ServerUrl, tls};

const DEFAULT_PORT: u16 = 9092;
const DEFAULT_TOPIC: &str = "weft";
/// Kafka's limit on the name of a topic.
const TOPIC_BYTES_MAX: usize = 249;
/// Maximum size of a response. The largest is the list of all topics, which the client requests.
const RESPONSE_BYTES_MAX: usize = 32 * 1024 * 1024;

fn invalid(problem: &str) -> BrokerError {
    BrokerError::misconfigured(format_args!("invalid URL: {problem}"))
}

/// Checks a Kafka URL and the files that it names, without connecting.
pub(super) fn check_url(url: &ServerUrl) -> Result<(), BrokerError> {
    if url.product() != "kafka" || url.variants().next().is_some() {
        return Err(BrokerError::misconfigured(format_args!(
            "`{}` is not a Kafka scheme; use kafka:// or kafka+tls://",
            url.scheme()
        )));
    }
    url.check_options(&["sasl"])?;
    let topic = topic(url);
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if topic.len() > TOPIC_BYTES_MAX || !topic.chars().all(is_valid) || [".", ".."].contains(&topic)
    {
        return Err(invalid(
            "the path is not a Kafka topic; use up to 249 letters, digits, `.`, `_` and `-`",
        ));
    }
    // The client takes the text before the first colon as the name in the certificate.
    if url.uses_tls() && url.hosts().any(|(host, _)| host.contains(':')) {
        return Err(invalid("Kafka with TLS cannot use an IPv6 address; use a host name"));
    }
    client_builders(url).map(drop)
}

pub(super) fn topic(url: &ServerUrl) -> &str {
    if url.path().is_empty() { DEFAULT_TOPIC } else { url.path() }
}

/// Returns a builder for each host. This reads the files that `url` names, so call it for each
/// connection to pick up renewed ones.
pub(super) fn client_builders(url: &ServerUrl) -> Result<Vec<ClientBuilder>, BrokerError> {
    let (tls, sasl) = (tls::client_config(url)?.map(Arc::new), sasl(url)?);
    // The library reconnects. By default, the client would retry forever, up to 500 s apart.
    let no_retries = BackoffConfig { deadline: Some(Duration::ZERO), ..BackoffConfig::default() };
    let builder = |address| {
        let mut builder = ClientBuilder::new(vec![address])
            .client_id("weft")
            .max_message_size(RESPONSE_BYTES_MAX)
            .backoff_config(no_retries.clone());
        if let Some(tls) = &tls {
            builder = builder.tls_config(Arc::clone(tls));
        }
        if let Some(sasl) = &sasl {
            builder = builder.sasl_config(sasl.clone());
        }
        builder
    };
    Ok(url.addresses(DEFAULT_PORT).into_iter().map(builder).collect())
}

fn sasl(url: &ServerUrl) -> Result<Option<SaslConfig>, BrokerError> {
    let (user, password) = (url.user(), url.password()?);
    let mechanism = match url.option("sasl").map(str::to_ascii_lowercase).as_deref() {
        None if user.is_none() && password.is_none() => return Ok(None),
        None | Some("plain") => SaslConfig::Plain,
        Some("scram-sha-256") => SaslConfig::ScramSha256,
        Some("scram-sha-512") => SaslConfig::ScramSha512,
        Some("oauthbearer") => return bearer(user, password).map(Some),
        Some(_) => {
            return Err(invalid(
                "unknown `sasl` mechanism; use plain, scram-sha-256, scram-sha-512 or oauthbearer",
            ));
        }
    };
    let (user, password) = user.zip(password).ok_or_else(|| {
        invalid("SASL needs a user and a password; write kafka://USER:PASSWORD@HOST")
    })?;
    Ok(Some(mechanism(Credentials::new(user.to_owned(), password))))
}

fn bearer(user: Option<&str>, password: Option<String>) -> Result<SaslConfig, BrokerError> {
    let (None, Some(token)) = (user, password) else {
        return Err(invalid(
            "OAUTHBEARER needs a token and no user; set `password_file`, or write \
             kafka://:TOKEN@HOST",
        ));
    };
    Ok(SaslConfig::Oauthbearer(OauthBearerCredentials {
        callback: Arc::new(move || std::future::ready(Ok(token.clone())).boxed()),
        authz_id: None,
        bearer_kvs: Vec::new(),
    }))
}
