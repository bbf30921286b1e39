//! Turns the credentials and TLS settings of a URL into options of the NATS client.

use async_nats::ConnectOptions;

use crate::{BrokerError, ServerUrl, tls};

/// The options of every NATS URL, besides those of [`ServerUrl`].
const OPTIONS: [&str; 3] = ["credentials_file", "nkey_file", "tls_first"];

/// Checks the scheme, options and files of a NATS URL, without connecting. The caller checks the
/// path, and lists any options of its own in `known`.
pub(crate) fn check_url(url: &ServerUrl, known: &[&str]) -> Result<(), BrokerError> {
    if url.product() != "nats" || url.variants().next().is_some() {
        return Err(BrokerError::misconfigured(format_args!(
            "`{}` is not a NATS scheme; use nats:// or nats+tls://",
            url.scheme()
        )));
    }
    url.check_options(&[known, &OPTIONS].concat())?;
    read_options(url).map(drop)
}

/// Reads the files that `url` names. Call it for each connection to pick up renewed ones.
pub(super) fn read_options(url: &ServerUrl) -> Result<ConnectOptions, BrokerError> {
    let options = match (url.user().map(str::to_owned), url.password()?) {
        (Some(user), Some(password)) => ConnectOptions::with_user_and_password(user, password),
        (Some(token), None) | (None, Some(token)) => ConnectOptions::with_token(token),
        (None, None) => ConnectOptions::new(),
    };
    with_tls(with_key(options, url)?, url)
}

fn with_key(options: ConnectOptions, url: &ServerUrl) -> Result<ConnectOptions, BrokerError> {
    match (url.read_file("credentials_file")?, url.read_file("nkey_file")?) {
        (Some(_), Some(_)) => Err(BrokerError::misconfigured(
            "invalid URL: it has both `credentials_file` and `nkey_file`; keep one",
        )),
        (Some(text), None) => {
            // The client's parser accepts no indentation, and needs a final line ending.
            let text: String = text.lines().flat_map(|line| [line.trim(), "\n"]).collect();
            options.credentials(&text).map_err(|_| {
                BrokerError::misconfigured(
                    "`credentials_file` lacks a valid user JWT or seed; give the .creds file that \
                     `nsc generate creds` writes",
                )
            })
        }
        (None, Some(text)) => {
            let seed = text.lines().map(str::trim).find(|line| line.starts_with("SU"));
            Ok(options.nkey(seed.ok_or_else(invalid_seed)?.to_owned()))
        }
        (None, None) => Ok(options),
    }
}

pub(super) fn invalid_seed() -> BrokerError {
    BrokerError::misconfigured(
        "`nkey_file` has no valid seed; give a file with the user's seed, which begins with SU",
    )
}

fn with_tls(options: ConnectOptions, url: &ServerUrl) -> Result<ConnectOptions, BrokerError> {
    match (tls::client_config(url)?, url.option("tls_first")) {
        (Some(config), Some("true")) => Ok(options.tls_client_config(config).tls_first()),
        (Some(config), None | Some("false")) => {
            Ok(options.tls_client_config(config).require_tls(true))
        }
        (None, None | Some("false")) => {
            // The client still upgrades to TLS if the server demands it, with the default provider.
            tls::provider();
            Ok(options)
        }
        _ => Err(BrokerError::misconfigured(
            "invalid URL: `tls_first` is misused; write nats+tls://HOST?tls_first=true",
        )),
    }
}
