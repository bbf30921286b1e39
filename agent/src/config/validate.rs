//! Validation of rules that involve several settings.

use weft::mesh::SeedSpec;

use super::error::ConfigError;
use super::schema::{SettingSource, Sourced};
use super::secret::{SecretConfig, link_key_warning};
use super::settings::{ADVERTISE, AgentConfig, BIND, MULTICAST, MULTICAST_INTERFACE, SEED};
use super::value::{HttpListen, MulticastConfig};
use super::{broker, replicated, strong};

/// Rejects invalid combinations of settings, and returns warnings about suspicious ones.
pub(super) fn validate(config: &AgentConfig) -> Result<Vec<String>, ConfigError> {
    check_broker(config)?;
    check_exposure(config)?;
    check_multicast(config)?;
    check_regions(config)?;
    let resp_warning = config.resp.validate(config.replicated_limit.value)?;
    let warnings = [
        resp_warning,
        replicated::validate(&config.replicated, &config.resp.databases())?,
        strong::validate(config)?,
        broker::flag_warning(&config.broker),
        broker::flag_warning(&config.gateway_broker),
        multicast_warning(config),
        link_warning(config),
        link_key_warning(&config.link_key, &config.links.value),
    ];
    Ok(warnings.into_iter().flatten().collect())
}

/// Detects a group that is meant to reach other hosts, on an agent that stays on loopback.
fn multicast_warning(config: &AgentConfig) -> Option<String> {
    let is_local =
        config.bind.origin == SettingSource::Default && config.bind.value.ip().is_loopback();
    (is_local && config.multicast.value != MulticastConfig::Off).then(|| {
        format!(
            "{}: the agent is on loopback, so multicast reaches no other host; add --key-file, or \
             --bind :7946 with --insecure",
            config.multicast.origin
        )
    })
}

/// Detects an address without its region, as in `us=a:7990,b:7990`. It is a valid region name.
fn link_warning(config: &AgentConfig) -> Option<String> {
    let is_address = |link: &&String| {
        link.contains(':') && matches!(link.parse(), Ok(SeedSpec::Addr(_) | SeedSpec::Host { .. }))
    };
    let link = config.links.value.iter().find(is_address)?;
    let origin = &config.links.origin;
    Some(format!("{origin}: {link} is read as a region name; to dial it, use REGION={link}"))
}

/// Rejects a broker together with settings for UDP, or on another host without a key.
fn check_broker(config: &AgentConfig) -> Result<(), ConfigError> {
    let Sourced { value: Some(url), origin } = &config.broker else { return Ok(()) };
    let AgentConfig { bind, advertise, seeds, multicast, multicast_interfaces, .. } = config;
    let udp_settings = [
        (BIND, &bind.origin, bind.origin != SettingSource::Default),
        (ADVERTISE, &advertise.origin, advertise.value.is_some()),
        (SEED, &seeds.origin, !seeds.value.is_empty()),
        (MULTICAST, &multicast.origin, multicast.value != MulticastConfig::Off),
        (MULTICAST_INTERFACE, &multicast_interfaces.origin, !multicast_interfaces.value.is_empty()),
    ];
    if let Some((setting, set_at, _)) = udp_settings.into_iter().find(|(.., is_set)| *is_set) {
        let problem = format!(
            "{setting} applies only to UDP, but {origin} runs the mesh over a broker: remove one \
             of them"
        );
        return Err(ConfigError::BadValue { origin: set_at.clone(), problem });
    }
    let is_unencrypted = config.keys.value == SecretConfig::None;
    if broker::is_local(url) != Ok(true) && is_unencrypted && !config.insecure.value {
        let problem = format!(
            "{url} is on another host and packets are not encrypted: set a key (--key-file), or \
             add --insecure (insecure = true) if the broker and all its clients are trusted"
        );
        return Err(ConfigError::BadValue { origin: origin.clone(), problem });
    }
    Ok(())
}

/// Rejects a non-loopback address without a key or token, unless the matching `insecure` setting
/// explicitly allows it.
fn check_exposure(config: &AgentConfig) -> Result<(), ConfigError> {
    let reject = |origin: &SettingSource, problem: String| {
        Err(ConfigError::BadValue { origin: origin.clone(), problem })
    };
    let bind = &config.bind;
    let is_unencrypted = config.keys.value == SecretConfig::None;
    if !bind.value.ip().is_loopback() && is_unencrypted && !config.insecure.value {
        return reject(
            &bind.origin,
            format!(
                "{} is not a loopback address and packets are not encrypted: set a key \
                 (--key-file), or add --insecure (insecure = true) if the network is trusted",
                bind.value
            ),
        );
    }
    let is_unauthenticated = config.http_token.value == SecretConfig::None;
    match config.http.value {
        HttpListen::At(addr)
            if is_unauthenticated && !addr.ip().is_loopback() && !config.http_insecure.value =>
        {
            reject(
                &config.http.origin,
                format!(
                    "{addr} is not a loopback address and the admin API has no bearer \
                     token: set one (--http-token-file), or add --http-insecure \
                     (http-insecure = true) if the network is trusted"
                ),
            )
        }
        _ => Ok(()),
    }
}

/// Checks that the cross-region settings are consistent, and that a gateway has a link, a namespace
/// to forward and a key.
fn check_regions(config: &AgentConfig) -> Result<(), ConfigError> {
    let reject = |origin: &SettingSource, problem: &str| {
        Err(ConfigError::BadValue { origin: origin.clone(), problem: problem.to_owned() })
    };
    let has_region = !config.region.value.as_str().is_empty();
    if config.separate_regions.value && !has_region {
        return reject(
            &config.separate_regions.origin,
            "separate regions require a region for this peer: add --region",
        );
    }
    let region = config.separate_regions.value.then_some(config.region.value.as_str());
    replicated::check_regions(&config.replicated, region)?;
    let replicated = config.namespaces();
    if config.scopes().any(|scope| replicated.iter().any(|spec| spec.name == scope.namespace())) {
        return reject(
            &config.scopes.origin,
            "a replicated namespace cannot have a scope: limit it as a whole, as in --replicated \
             'NAMESPACE region=eu region=us'",
        );
    }
    let AgentConfig { links, gateway, gateway_broker, carries, .. } = config;
    if links.value.is_empty() {
        let no_link = "a gateway requires a link: add --link REGION or --link REGION=HOST:PORT";
        return match (&gateway.value, carries.value.is_empty()) {
            (Some(_), _) => reject(&gateway.origin, no_link),
            _ if gateway_broker.value.is_some() => {
                reject(&gateway_broker.origin, "a gateway requires a link: add --link REGION")
            }
            (None, false) => reject(&carries.origin, no_link),
            (None, true) => Ok(()),
        };
    }
    if !has_region {
        return reject(&links.origin, "links require a region for this peer: add --region");
    }
    let local_region = config.region.value.as_str();
    let is_local = |link: &String| link.split('=').next() == Some(local_region);
    if links.value.iter().any(is_local) {
        return reject(&links.origin, "cannot link to this peer's own region");
    }
    let can_accept = gateway.value.is_some() || gateway_broker.value.is_some();
    if !can_accept && links.value.iter().all(|link| !link.contains('=')) {
        let no_address =
            "no link can connect: add an address (REGION=HOST:PORT), --gateway or --gateway-broker";
        return reject(&links.origin, no_address);
    }
    if !config.separate_regions.value {
        return reject(
            &links.origin,
            "links require one mesh per region: add --separate-regions on every peer",
        );
    }
    if carries.value.is_empty() {
        return reject(&links.origin, "no namespace to forward: add --carry NAMESPACE");
    }
    if config.link_key.value == SecretConfig::None && config.keys.value == SecretConfig::None {
        return reject(&links.origin, "links require a key: add --link-key-file");
    }
    Ok(())
}

fn check_multicast(config: &AgentConfig) -> Result<(), ConfigError> {
    let MulticastConfig::Group(group) = config.multicast.value else {
        if config.multicast_interfaces.value.is_empty() {
            return Ok(());
        }
        return Err(ConfigError::BadValue {
            origin: config.multicast_interfaces.origin.clone(),
            problem: "a multicast interface requires a group: add --multicast GROUP:PORT"
                .to_owned(),
        });
    };
    if group.is_ipv4() != config.bind.value.is_ipv4() {
        return Err(ConfigError::BadValue {
            origin: config.multicast.origin.clone(),
            problem: format!(
                "multicast group {group} and bind address {} must use the same IP version",
                config.bind.value
            ),
        });
    }
    Ok(())
}
