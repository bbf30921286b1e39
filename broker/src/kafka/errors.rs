//! Translates the errors of the Kafka client into causes and remedies.

use rskafka::client::error::{Error, ProtocolError};

use crate::{BrokerError, tls};

/// The client's words around a failure that it was not allowed to retry.
const RETRY_PREFIXES: [&str; 4] = [
    "Connection error: ",
    "All retries failed: ",
    "all retries failed: ",
    "Retry exceeded deadline. Source: ",
];

/// Returns the error code that the server sent, if any.
pub(super) fn code(error: &Error) -> Option<ProtocolError> {
    match error {
        Error::ServerError { protocol_error, .. } => Some(*protocol_error),
        _ => None,
    }
}

fn describe(error: &Error) -> String {
    match error {
        Error::ServerError { protocol_error, error_message: Some(message), .. } => {
            format!("{protocol_error} ({message})")
        }
        Error::ServerError { protocol_error, .. } => protocol_error.to_string(),
        _ => RETRY_PREFIXES.iter().fold(error.to_string(), |text, words| text.replace(words, "")),
    }
}

pub(super) fn explain(error: Error) -> BrokerError {
    let text = describe(&error);
    let remedy = match code(&error) {
        Some(ProtocolError::TopicAuthorizationFailed) => {
            "grant the user Read and Write on the topic"
        }
        Some(ProtocolError::MessageTooLarge | ProtocolError::RecordListTooLarge) => {
            "set the topic's `max.message.bytes` to 1000000 or more"
        }
        Some(ProtocolError::InvalidTimestamp) => "check this host's clock",
        Some(_) => return BrokerError::unavailable(format_args!("Kafka reported {text}")),
        None => return explain_connection(&text),
    };
    BrokerError::misconfigured(format_args!("Kafka refused a request: {text}; {remedy}"))
}

/// The client hides the causes of a failed connection in a private type, which leaves their text.
fn explain_connection(text: &str) -> BrokerError {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if let Some(error) = tls::certificate_error(text) {
        error
    } else if has(&["UnsupportedSaslMechanism", "unsupported sasl", "IllegalSasl", "SaslHandshake"])
    {
        BrokerError::misconfigured(
            "Kafka does not offer this SASL mechanism on this port; set `sasl` to one that it \
             offers, or remove the credentials",
        )
    } else if has(&["SaslAuthenticationFailed", "Sasl session error", "Invalid SASL config"]) {
        BrokerError::misconfigured(
            "Kafka rejected the credentials; check the user, the password or token, and `sasl`",
        )
    } else {
        // A server closes the connection without an error code if it expects TLS or SASL.
        BrokerError::unavailable(format_args!(
            "the connection to Kafka failed: {text}; check the address, the server's advertised \
             listeners, and whether it needs TLS or SASL"
        ))
    }
}

/// Explains why a missing topic could not be created.
pub(super) fn explain_creation(topic: &str, error: &Error) -> BrokerError {
    let message = format!(
        "the Kafka topic `{topic}` does not exist and could not be created: {}; create it with one \
         partition, or grant the user Create",
        describe(error)
    );
    match code(error) {
        Some(
            ProtocolError::TopicAuthorizationFailed
            | ProtocolError::ClusterAuthorizationFailed
            | ProtocolError::PolicyViolation,
        ) => BrokerError::misconfigured(message),
        _ => BrokerError::unavailable(message),
    }
}
