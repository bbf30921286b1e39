//! Parses the settings `broker` and `gateway-broker`, and creates their adapters.

use weft::broker::DynBroker;

use super::error::ConfigError;
use super::schema::{SettingSource, Sourced};
use super::url::SecretUrl;

/// The error for a broker or sink in a build that has neither.
pub(super) const NOT_BUILT: &str =
    "this agent was built without brokers and sinks: rebuild it with the feature `brokers`";

/// A broker setting. `None` if it is unset or `off`.
pub(super) type BrokerSetting = Sourced<Option<SecretUrl>>;

/// Parses a broker URL or `off`, without reading the files that it names.
pub(super) fn parse(text: &str) -> Result<Option<SecretUrl>, String> {
    if weft::text::trim(text).eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let url = SecretUrl::new(text)?;
    is_local(&url).map(|_| Some(url))
}

/// Returns whether all hosts of the URL are loopback addresses, or why it is invalid.
#[cfg(feature = "brokers")]
pub(super) fn is_local(url: &SecretUrl) -> Result<bool, String> {
    let parsed = url.expose().parse::<weft_broker::ServerUrl>();
    parsed.map(|url| url.is_local()).map_err(|error| error.to_string())
}

#[cfg(not(feature = "brokers"))]
pub(super) fn is_local(_: &SecretUrl) -> Result<bool, String> {
    Err(NOT_BUILT.to_owned())
}

/// Creates the adapter, which checks the URL's options and files but does not connect.
pub(crate) fn open_broker(setting: &BrokerSetting) -> Result<Option<DynBroker>, ConfigError> {
    #[cfg(feature = "brokers")]
    let open = |url: &SecretUrl| weft_broker::from_url(url.expose()).map_err(|e| e.to_string());
    #[cfg(not(feature = "brokers"))]
    let open = |_| Err(NOT_BUILT.to_owned());
    let opened = setting.value.as_ref().map(open).transpose();
    opened.map_err(|problem| ConfigError::BadValue { origin: setting.origin.clone(), problem })
}

/// Warns about credentials in a flag, which the process list shows.
pub(super) fn flag_warning(setting: &BrokerSetting) -> Option<String> {
    let url = setting.value.as_ref()?;
    let SettingSource::Flag(name) = &setting.origin else { return None };
    let has_password = url.has_credentials() && !url.expose().contains("password_file=");
    has_password.then(|| {
        format!(
            "--{name}: other users of this host can read the credentials in a flag; use {} or the \
             URL option password_file",
            name.variable()
        )
    })
}
