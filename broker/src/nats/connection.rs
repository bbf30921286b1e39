//! Opens a connection to NATS, and explains why it failed or ended.

use std::time::Duration;

use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, Event};
use tokio::sync::mpsc;

use super::options::{invalid_seed, read_options};
use crate::hosts::connect_to_any;
use crate::{BrokerError, ServerUrl, tls};

const DEFAULT_PORT: u16 = 4222;
/// Time limit for one host. It is below the library's 5 s, so that this error is the one reported.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The client closes a silent connection after three of these intervals.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of commands that wait for the socket. Further commands wait in their callers.
const COMMANDS_MAX: usize = 256;
/// Maximum number of unread messages in a subscription. The client drops further ones. It reads the
/// socket until that is empty, so the queue must hold a socket buffer of small messages.
const UNREAD_MAX: usize = 8_192;

/// Connects as [`Connection::open`] does, for a caller that needs only the client. A request on a
/// denied subject then times out without a cause.
#[cfg(feature = "locks")]
pub(crate) async fn connect(url: &ServerUrl) -> Result<Client, BrokerError> {
    Ok(Connection::open(url).await?.client)
}

/// A client, with the errors that the server reports outside of any request.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Holds the earliest failure that has not been read.
    failures: mpsc::Receiver<BrokerError>,
}

impl Connection {
    /// Connects to the first host of `url` that responds. The client's tasks run on the current
    /// runtime, and end when its last clone and subscription are dropped.
    ///
    /// When the connection breaks, the client tries the same host once more and then closes for
    /// good: [`Client::connection_state`] stays `Disconnected`, commands fail and subscriptions
    /// end. Connect again after any error.
    pub(crate) async fn open(url: &ServerUrl) -> Result<Self, BrokerError> {
        let options = read_options(url)?;
        let addresses = url.addresses(DEFAULT_PORT).into_iter();
        connect_to_any(addresses.map(|address| Self::open_host(options.clone(), address))).await
    }

    async fn open_host(options: ConnectOptions, address: String) -> Result<Self, BrokerError> {
        let (report, failures) = mpsc::channel(1);
        let options = options
            .name("weft")
            .connection_timeout(CONNECT_TIMEOUT)
            .ping_interval(PING_INTERVAL)
            .client_capacity(COMMANDS_MAX)
            .subscription_capacity(UNREAD_MAX)
            // This is the lowest limit: zero means no limit.
            .max_reconnects(1)
            .ignore_discovered_servers()
            .event_callback(move |event| {
                if let Some(failure) = explain_event(event) {
                    // A full queue already has the cause of this failure.
                    let _ = report.try_send(failure);
                }
                std::future::ready(())
            });
        let client = options.connect(address).await.map_err(|error| explain(&error))?;
        Ok(Self { client, failures })
    }

    /// Waits until the connection breaks or the server refuses a command. Cancel safe.
    pub(crate) async fn failure(&mut self) -> BrokerError {
        self.failures.recv().await.unwrap_or_else(closed)
    }
}

fn closed() -> BrokerError {
    BrokerError::unavailable("the connection to NATS was closed")
}

fn explain_event(event: Event) -> Option<BrokerError> {
    match event {
        Event::ServerError(error) => {
            let text = error.to_string();
            let text = text.trim_start_matches("nats: ");
            Some(if text.to_ascii_lowercase().starts_with("permissions violation") {
                BrokerError::misconfigured(format_args!(
                    "NATS denied access: {text}; add the subject to the user's permissions (a mesh \
                     publishes and subscribes to `weft.>`)"
                ))
            } else {
                BrokerError::unavailable(format_args!("NATS reported an error: {text}"))
            })
        }
        Event::Disconnected | Event::Closed => Some(closed()),
        _ => None,
    }
}

fn explain(error: &ConnectError) -> BrokerError {
    let text = error.to_string();
    // After a semicolon, the client recommends methods of its own API.
    let text = text.split(';').next().unwrap_or_default();
    match error.kind() {
        ConnectErrorKind::AuthorizationViolation => BrokerError::misconfigured(
            "NATS rejected the credentials; check the user and password, the token, `nkey_file` or \
             `credentials_file`",
        ),
        ConnectErrorKind::Authentication => invalid_seed(),
        ConnectErrorKind::TimedOut => BrokerError::unavailable(format_args!(
            "NATS did not respond within {CONNECT_TIMEOUT:?}; check the address, and set \
             `tls_first=true` if the server expects TLS before its greeting"
        )),
        ConnectErrorKind::Tls if text.contains("does not offer") => BrokerError::misconfigured(
            "the NATS server does not offer TLS; enable it there, or use nats://",
        ),
        ConnectErrorKind::Tls if text.contains("is not valid for") => BrokerError::misconfigured(
            format_args!("{text}; use a host name that the server's certificate lists"),
        ),
        ConnectErrorKind::ServerParse | ConnectErrorKind::Configuration => {
            BrokerError::misconfigured(format_args!("{text}; check the URL"))
        }
        _ => tls::certificate_error(text).unwrap_or_else(|| {
            BrokerError::unavailable(format_args!(
                "cannot connect to NATS: {text}; check the address and that the server is running"
            ))
        }),
    }
}
