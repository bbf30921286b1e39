//! Validated agent configuration: merges the layers and checks values and their combinations.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft::text::{excerpt, list, trim};
use weft::{DEFAULT_PORT, HorizonPolicy, InvalidSeed, Scope, SeedSpec};
use weft_proto::id::{ClusterName, Label, Namespace, PeerName};

use super::error::{ConfigError, one_line};
use super::layer::{Layer, Raw, SettingSource, Sourced};
use super::path::{self, PathKind};
use super::secret::{Secret, SecretConfig, link_key_warning};
use super::setting::Setting;
use super::{duration, value};
use crate::telemetry::logs::LogFormat;

/// Where peers talk: this machine only, until someone decides otherwise.
const BIND_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
/// Where the admin interface listens.
const HTTP_DEFAULT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7980);
const CLUSTER_DEFAULT: &str = "weft";
const LOG_DEFAULT: &str = "info";
const REPLICATED_LIMIT_DEFAULT: u64 = 256 << 20;

/// The peer's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NameConfig {
    /// Host name, and the port when it isn't the usual one: the same again after a restart.
    FromHost,
    Given(PeerName),
}

/// The multicast carrier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MulticastConfig {
    Off,
    Group(SocketAddr),
}

/// The admin interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HttpListen {
    Off,
    At(SocketAddr),
}

/// Everything `weft agent` needs to know; each value says who set it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentConfig {
    pub(crate) cluster: Sourced<ClusterName>,
    pub(crate) name: Sourced<NameConfig>,
    pub(crate) region: Sourced<Label>,
    pub(crate) zone: Sourced<Label>,
    /// Each region is a mesh of its own.
    pub(crate) separate_regions: Sourced<bool>,
    pub(crate) bind: Sourced<SocketAddr>,
    /// `None`: worked out at start.
    pub(crate) advertise: Sourced<Option<SocketAddr>>,
    pub(crate) seeds: Sourced<Vec<String>>,
    pub(crate) min_members: Sourced<usize>,
    pub(crate) multicast: Sourced<MulticastConfig>,
    /// Empty: every interface that can multicast.
    pub(crate) multicast_interfaces: Sourced<Vec<String>>,
    pub(crate) keys: Sourced<SecretConfig>,
    pub(crate) insecure: Sourced<bool>,
    pub(crate) horizon: Sourced<HorizonPolicy>,
    pub(crate) replicated: Sourced<Vec<String>>,
    pub(crate) replicated_dir: Sourced<Option<PathBuf>>,
    /// Bytes per namespace.
    pub(crate) replicated_limit: Sourced<u64>,
    /// Where gateways of other regions connect.
    pub(crate) gateway: Sourced<Option<SocketAddr>>,
    /// Other regions, each with or without the address of a gateway: `us=gw.us.example:7990`.
    pub(crate) links: Sourced<Vec<String>>,
    pub(crate) carries: Sourced<Vec<String>>,
    pub(crate) scopes: Sourced<Vec<String>>,
    pub(crate) source_lag: Sourced<Duration>,
    pub(crate) link_key: Sourced<SecretConfig>,
    pub(crate) http: Sourced<HttpListen>,
    pub(crate) http_token: Sourced<SecretConfig>,
    pub(crate) http_insecure: Sourced<bool>,
    pub(crate) log: Sourced<String>,
    pub(crate) log_format: Sourced<LogFormat>,
    /// Likely mistakes that do not prevent the agent from starting.
    pub(crate) warnings: Vec<String>,
}

impl AgentConfig {
    /// Takes each setting from the first layer that has it, and checks values and combinations.
    pub(super) fn resolve(layers: &[&Layer]) -> Result<Self, ConfigError> {
        let warnings = layers.iter().flat_map(|layer| layer.warnings.clone()).collect();
        let from = Resolver { layers, warnings: RefCell::new(warnings) };
        let mut config = Self {
            cluster: from.text(Setting::Cluster, CLUSTER_DEFAULT, |text| {
                ClusterName::new(text).map_err(|error| error.to_string())
            })?,
            name: from.text_or(Setting::Name, NameConfig::FromHost, |text| {
                PeerName::new(text).map(NameConfig::Given).map_err(|error| error.to_string())
            })?,
            region: from.text_or(Setting::Region, Label::default(), label)?,
            zone: from.text_or(Setting::Zone, Label::default(), label)?,
            separate_regions: from.switch(Setting::SeparateRegions),
            bind: from.text_or(Setting::Bind, BIND_DEFAULT, value::address)?,
            advertise: from
                .text_or(Setting::Advertise, None, |text| value::reachable(text).map(Some))?,
            seeds: from.list(Setting::Seed, |text| from.seed(text))?,
            min_members: from.text_or(Setting::MinMembers, 1, member_count)?,
            multicast: from.text_or(Setting::Multicast, MulticastConfig::Off, multicast)?,
            multicast_interfaces: from.list(Setting::MulticastInterface, interface)?,
            keys: from.secret(Setting::Key, Setting::KeyFile)?,
            insecure: from.switch(Setting::Insecure),
            horizon: from.text_or(Setting::Horizon, HorizonPolicy::default(), horizon)?,
            replicated: from.list(Setting::Replicated, namespace)?,
            replicated_dir: from.text_or(Setting::ReplicatedDir, None, |path| {
                from.path(Setting::ReplicatedDir, path.as_ref(), PathKind::SnapshotDirectory)
                    .map(Some)
            })?,
            replicated_limit: from.text_or(
                Setting::ReplicatedLimit,
                REPLICATED_LIMIT_DEFAULT,
                value::size,
            )?,
            gateway: from.text_or(Setting::Gateway, None, |text| {
                value::address(value::without_scheme(text, "tcp")).map(Some)
            })?,
            links: from.list(Setting::Link, link)?,
            carries: from.list(Setting::Carry, namespace)?,
            scopes: from.list(Setting::Scope, scope)?,
            source_lag: from.text_or(Setting::SourceLag, Duration::ZERO, duration::parse)?,
            link_key: from.secret(Setting::LinkKey, Setting::LinkKeyFile)?,
            http: from.text_or(Setting::Http, HttpListen::At(HTTP_DEFAULT), http)?,
            http_token: from.secret(Setting::HttpToken, Setting::HttpTokenFile)?,
            http_insecure: from.switch(Setting::HttpInsecure),
            log: from.text(Setting::Log, LOG_DEFAULT, log_filter)?,
            log_format: from.text_or(Setting::LogFormat, LogFormat::Text, |text| {
                text.to_ascii_lowercase().parse()
            })?,
            warnings: from.warnings.into_inner(),
        };
        config.check_exposure()?;
        config.check_multicast()?;
        config.check_regions()?;
        config
            .warnings
            .extend([config.link_warning(), link_key_warning(&config)].into_iter().flatten());
        Ok(config)
    }

    /// Detects an address without its region, as in `us=a:7990,b:7990`. It is a valid region name.
    fn link_warning(&self) -> Option<String> {
        let is_address =
            |link: &&String| matches!(link.parse(), Ok(SeedSpec::Addr(_) | SeedSpec::Host { .. }));
        let link = self.links.value.iter().find(is_address)?;
        let origin = &self.links.origin;
        Some(format!("{origin}: {link} is read as a region name; to dial it, use REGION={link}"))
    }

    /// Nothing leaves the machine in the clear unless someone said so in so many words.
    fn check_exposure(&self) -> Result<(), ConfigError> {
        let exposed = |origin: &SettingSource, problem: String| {
            Err(ConfigError::BadValue { origin: origin.clone(), problem })
        };
        let bind = &self.bind;
        let in_clear = self.keys.value == SecretConfig::None;
        if !bind.value.ip().is_loopback() && in_clear && !self.insecure.value {
            return exposed(
                &bind.origin,
                format!(
                    "{} is not a loopback address and packets are not encrypted: set a key \
                     (--key-file), or add --insecure (insecure = true) if the network is trusted",
                    bind.value
                ),
            );
        }
        let open = self.http_token.value == SecretConfig::None;
        match self.http.value {
            HttpListen::At(addr)
                if open && !addr.ip().is_loopback() && !self.http_insecure.value =>
            {
                exposed(
                    &self.http.origin,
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

    /// To which regions changes go.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = Scope> {
        self.scopes.value.iter().map(|text| text.parse().expect("invariant: it was checked"))
    }

    /// A gateway has something to do, and a key to do it with.
    fn check_regions(&self) -> Result<(), ConfigError> {
        let missing = |origin: &SettingSource, problem: &str| {
            Err(ConfigError::BadValue { origin: origin.clone(), problem: problem.to_owned() })
        };
        let has_region = !self.region.value.as_str().is_empty();
        if self.separate_regions.value && !has_region {
            return missing(
                &self.separate_regions.origin,
                "separate regions require a region for this peer: add --region",
            );
        }
        if self
            .scopes()
            .any(|scope| self.replicated.value.iter().any(|name| name == scope.namespace()))
        {
            return missing(
                &self.scopes.origin,
                "a replicated namespace cannot have a scope: every region stores all its values",
            );
        }
        let Self { links, gateway, carries, .. } = self;
        if links.value.is_empty() {
            let alone = "a gateway requires a link: add --link REGION or --link REGION=HOST:PORT";
            return match (&gateway.value, carries.value.is_empty()) {
                (Some(_), _) => missing(&gateway.origin, alone),
                (None, false) => missing(&carries.origin, alone),
                (None, true) => Ok(()),
            };
        }
        if !has_region {
            return missing(&links.origin, "links require a region for this peer: add --region");
        }
        let own = self.region.value.as_str();
        let is_own = |link: &String| link.split('=').next() == Some(own);
        if links.value.iter().any(is_own) {
            return missing(&links.origin, "cannot link to this peer's own region");
        }
        if gateway.value.is_none() && links.value.iter().all(|link| !link.contains('=')) {
            let never = "no link can connect: add an address (REGION=HOST:PORT) or --gateway";
            return missing(&links.origin, never);
        }
        if !self.separate_regions.value {
            return missing(
                &links.origin,
                "links require one mesh per region: add --separate-regions on every peer",
            );
        }
        if carries.value.is_empty() {
            return missing(&links.origin, "no namespace to forward: add --carry NAMESPACE");
        }
        if self.link_key.value == SecretConfig::None && self.keys.value == SecretConfig::None {
            return missing(&links.origin, "links require a key: add --link-key-file");
        }
        Ok(())
    }

    fn check_multicast(&self) -> Result<(), ConfigError> {
        let MulticastConfig::Group(group) = self.multicast.value else {
            if self.multicast_interfaces.value.is_empty() {
                return Ok(());
            }
            return Err(ConfigError::BadValue {
                origin: self.multicast_interfaces.origin.clone(),
                problem: "a multicast interface requires a group: add --multicast GROUP:PORT"
                    .to_owned(),
            });
        };
        if group.is_ipv4() != self.bind.value.is_ipv4() {
            return Err(ConfigError::BadValue {
                origin: self.multicast.origin.clone(),
                problem: format!(
                    "multicast group {group} and bind address {} must use the same IP version",
                    self.bind.value
                ),
            });
        }
        Ok(())
    }
}

fn member_count(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|&count| count > 0);
    count.ok_or_else(|| "expected a number of members, at least 1 (this peer)".to_owned())
}

fn label(text: &str) -> Result<Label, String> {
    Label::new(text).map_err(|error| error.to_string())
}

fn multicast(text: &str) -> Result<MulticastConfig, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(MulticastConfig::Off);
    }
    value::group(text).map(MulticastConfig::Group)
}

fn interface(text: &str) -> Result<String, String> {
    if text.trim().is_empty() {
        return Err("a multicast interface must be a name or an IP address".to_owned());
    }
    Ok(text.to_owned())
}

fn horizon(text: &str) -> Result<HorizonPolicy, String> {
    let known = [HorizonPolicy::Available, HorizonPolicy::Strict];
    let found = known.into_iter().find(|policy| policy.word().eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        format!("{} is not a horizon policy: use available or strict", excerpt(text))
    })
}

fn namespace(text: &str) -> Result<String, String> {
    Namespace::new(text).map(|name| name.to_string()).map_err(|error| error.to_string())
}

fn scope(text: &str) -> Result<String, String> {
    text.parse::<Scope>().map(|scope| scope.to_string()).map_err(|error| error.to_string())
}

/// Parses `REGION` or `REGION=HOST:PORT`. The address may start with `tcp://`.
fn link(text: &str) -> Result<String, String> {
    let invalid = |problem| format!("link {} {problem}: use REGION=HOST:PORT", excerpt(text));
    let (region, addr) =
        text.split_once('=').map_or((text, None), |(region, addr)| (region, Some(addr)));
    let region = label(trim(region))?;
    if region.as_str().is_empty() {
        return Err(invalid("has no region"));
    }
    let Some(addr) = addr else { return Ok(region.to_string()) };
    let addr = value::without_scheme(addr, "tcp");
    if addr.contains("://") {
        return Err(invalid("is a URL, but links use plain TCP"));
    }
    let (host, port) = addr.rsplit_once(':').unwrap_or((addr, ""));
    if !port.parse().is_ok_and(|port: u16| port != 0) {
        return Err(invalid("has no valid port"));
    }
    // The system resolver also accepts IPv6 addresses without brackets, and with a zone.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:%[]".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_allowed) {
        return Err(invalid("has no valid host"));
    }
    Ok(format!("{region}={addr}"))
}

fn http(text: &str) -> Result<HttpListen, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(HttpListen::Off);
    }
    value::address(value::without_scheme(text, "http")).map(HttpListen::At)
}

/// Parses a list of `LEVEL` or `TARGET=LEVEL`, where `warning` is an alias of `warn`.
fn log_filter(text: &str) -> Result<String, String> {
    let directive = |item: &String| {
        let (target, level) = item.split_at(item.rfind('=').map_or(0, |at| at + 1));
        let level = if trim(level).eq_ignore_ascii_case("warning") { "warn" } else { trim(level) };
        match target.strip_suffix('=') {
            Some(target) => format!("{}={level}", trim(target)),
            None => level.to_owned(),
        }
    };
    let filter = list::split(text).iter().map(directive).collect::<Vec<_>>().join(",");
    crate::telemetry::logs::check_filter(&filter)?;
    Ok(filter)
}

/// Looks settings up in the layers, in order of precedence.
struct Resolver<'a> {
    layers: &'a [&'a Layer],
    warnings: RefCell<Vec<String>>,
}

impl Resolver<'_> {
    fn find(&self, setting: Setting) -> Option<&Sourced<Raw>> {
        self.layers.iter().find_map(|layer| layer.get(setting))
    }

    /// Resolves a path that is, or is part of, the value of `setting`.
    fn path(&self, setting: Setting, given: &Path, kind: PathKind) -> Result<PathBuf, String> {
        let origin = self.find(setting).map_or(&SettingSource::Default, |raw| &raw.origin);
        let (path, warning) = path::resolve(given, kind, origin)?;
        self.warnings
            .borrow_mut()
            .extend(warning.map(|text| format!("{origin}: {}", one_line(&text))));
        Ok(path)
    }

    /// Parses a seed. Host names are resolved later, while the agent runs.
    fn seed(&self, text: &str) -> Result<String, String> {
        let seed = match text.parse().map_err(|error: InvalidSeed| error.to_string())? {
            SeedSpec::File(path) => {
                SeedSpec::File(self.path(Setting::Seed, &path, PathKind::File)?)
            }
            seed => seed,
        };
        Ok(seed.to_string())
    }

    fn text<T>(
        &self,
        setting: Setting,
        default: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<T>, ConfigError> {
        let (text, origin) = match self.find(setting) {
            Some(Sourced { value: Raw::Text(text), origin }) => (text.as_str(), origin.clone()),
            _ => (default, SettingSource::Default),
        };
        match parse(text) {
            Ok(value) => Ok(Sourced { value, origin }),
            Err(problem) => Err(ConfigError::BadValue { origin, problem }),
        }
    }

    fn text_or<T>(
        &self,
        setting: Setting,
        default: T,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Sourced<T>, ConfigError> {
        match self.find(setting) {
            Some(_) => self.text(setting, "", parse),
            None => Ok(Sourced { value: default, origin: SettingSource::Default }),
        }
    }

    fn list(
        &self,
        setting: Setting,
        parse: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Sourced<Vec<String>>, ConfigError> {
        let Some(Sourced { value: Raw::List(items), origin }) = self.find(setting) else {
            return Ok(Sourced { value: Vec::new(), origin: SettingSource::Default });
        };
        let origin = origin.clone();
        match items.iter().map(|item| parse(item)).collect() {
            Ok(value) => Ok(Sourced { value, origin }),
            Err(problem) => Err(ConfigError::BadValue { origin, problem }),
        }
    }

    /// A secret from the environment, or the file that holds it; not both.
    fn secret(&self, text: Setting, file: Setting) -> Result<Sourced<SecretConfig>, ConfigError> {
        let given = match self.find(text) {
            None => None,
            Some(Sourced {
                value: Raw::Text(secret),
                origin: origin @ SettingSource::Environment(_),
            }) => {
                let value = SecretConfig::Given(Secret::new(secret));
                Some(Sourced { value, origin: origin.clone() })
            }
            Some(Sourced { origin, .. }) => {
                let problem = format!(
                    "secrets cannot be set in the configuration file: put it in a private file \
                     and set {file}"
                );
                return Err(ConfigError::BadValue { origin: origin.clone(), problem });
            }
        };
        let none = SecretConfig::None;
        let named = self.text_or(file, none, |path| {
            self.path(file, path.as_ref(), PathKind::File).map(SecretConfig::File)
        })?;
        match given {
            Some(given) if named.value != SecretConfig::None => Err(ConfigError::BadValue {
                origin: given.origin,
                problem: format!("conflicts with {}: set only one of them", named.origin),
            }),
            Some(given) => Ok(given),
            None => Ok(named),
        }
    }

    fn switch(&self, setting: Setting) -> Sourced<bool> {
        match self.find(setting) {
            Some(Sourced { value: Raw::Switch(value), origin }) => {
                Sourced { value: *value, origin: origin.clone() }
            }
            _ => Sourced { value: false, origin: SettingSource::Default },
        }
    }
}
