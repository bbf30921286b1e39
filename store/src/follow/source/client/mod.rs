//! A PostgreSQL client for simple queries, notifications and replication streams.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `address` | Parses the URL and the `PG*` variables |
//! | `password` | Finds the password |
//! | `connect` | Selects a host, and negotiates encryption |
//! | `tls` | Reads the certificate files, and verifies the server |
//! | `certificate` | Parses the X.509 certificates that rustls refuses |
//! | `login` | Starts and authenticates a session |
//! | `connection` | Exchanges messages |
//! | `error` | Causes and remedies |

mod address;
mod certificate;
mod connect;
mod connection;
mod error;
mod login;
mod password;
#[cfg(test)]
mod tests;
mod tls;

pub(super) use self::address::Address;
pub(super) use self::connection::{Connection, Row};
pub(super) use self::error::{Error, INSUFFICIENT_PRIVILEGE};
pub(super) use self::login::Purpose;

/// Fuzz target: parses any bytes as a URL, `.pgpass`, a certificate and a server's messages.
pub(super) fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = Address::parse(text.lines().next().unwrap_or_default());
    let _ = password::look_up(&text, [&["host"], &["5432"], &["shop"], &["weft"]]);
    if let Some(certificate) = certificate::Certificate::parse(bytes) {
        let _ = (certificate.has_common_name("host"), certificate.binding());
    }
    let mut frames = connection::Frames::default();
    frames.buffer.extend_from_slice(bytes);
    while let Ok(Some((_, body))) = frames.take() {
        let _ = (Error::from_server(&body), connection::parse_row(&body));
    }
}
