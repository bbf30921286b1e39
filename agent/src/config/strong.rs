//! Validation of the settings that make an agent a voter of strong mode.

use super::error::ConfigError;
use super::schema::SettingSource;
use super::settings::AgentConfig;

/// Rejects voter settings that are incomplete or wrong, and warns about an even number of voters.
pub(super) fn validate(config: &AgentConfig) -> Result<Option<String>, ConfigError> {
    let AgentConfig { voters, strong_dir, .. } = config;
    let reject = |origin: &SettingSource, problem: &str| {
        Err(ConfigError::BadValue { origin: origin.clone(), problem: problem.to_owned() })
    };
    let count = voters.value.len();
    if count == 0 && strong_dir.value.is_none() {
        return Ok(None);
    }
    if cfg!(not(feature = "strong")) {
        return reject(
            if count == 0 { &strong_dir.origin } else { &voters.origin },
            "this agent was built without strong mode: rebuild it with the feature `strong`",
        );
    }
    if count == 0 {
        return reject(
            &strong_dir.origin,
            "a voter directory requires the voters' names, including this peer's: add --voters, \
             such as --voters a,b,c",
        );
    }
    if strong_dir.value.is_none() {
        return reject(
            &voters.origin,
            "a voter requires a directory for its log: add --strong-dir DIR, or omit --voters on \
             a peer that only uses strong mode",
        );
    }
    if config.peer_name().is_none() {
        return reject(&voters.origin, "a voter requires a stable name: add --name");
    }
    #[cfg(feature = "strong")]
    weft::strong::check_voters(&config.peer_name().unwrap_or_default(), &voters.value)
        .map_err(|problem| ConfigError::BadValue { origin: voters.origin.clone(), problem })?;
    Ok(count.is_multiple_of(2).then(|| {
        format!(
            "{}: {count} voters tolerate no more failures than {}; list an odd number, unless \
             this peer is being added to a group",
            voters.origin,
            count - 1
        )
    }))
}
