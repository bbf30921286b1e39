//! The list of settings, from which flags, environment variables and file keys get their names.

use std::fmt;

/// What kind of value a setting holds, before its meaning is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One string.
    Text,
    /// A whole number: an integer in a file, and digits elsewhere.
    Number,
    /// Comma-separated strings. A flag can also be repeated, and a file can have an array.
    List,
    /// True or false.
    Switch,
}

/// Something an operator can set. `Display` gives the key, which is also the flag without dashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Advertise,
    Bind,
    Carry,
    Cluster,
    Gateway,
    Horizon,
    Http,
    HttpInsecure,
    HttpToken,
    HttpTokenFile,
    Insecure,
    Key,
    KeyFile,
    Link,
    LinkKey,
    LinkKeyFile,
    Log,
    LogFormat,
    MinMembers,
    Multicast,
    MulticastInterface,
    Name,
    Region,
    Replicated,
    ReplicatedDir,
    ReplicatedLimit,
    Scope,
    Seed,
    SeparateRegions,
    SourceLag,
    Zone,
}

impl Setting {
    /// Every setting, in the order in which `config print` shows them.
    pub(crate) const ALL: [Self; 31] = [
        Self::Cluster,
        Self::Name,
        Self::Region,
        Self::Zone,
        Self::SeparateRegions,
        Self::Bind,
        Self::Advertise,
        Self::Seed,
        Self::MinMembers,
        Self::Multicast,
        Self::MulticastInterface,
        Self::Key,
        Self::KeyFile,
        Self::Insecure,
        Self::Horizon,
        Self::Replicated,
        Self::ReplicatedDir,
        Self::ReplicatedLimit,
        Self::Gateway,
        Self::Link,
        Self::Carry,
        Self::Scope,
        Self::SourceLag,
        Self::LinkKey,
        Self::LinkKeyFile,
        Self::Http,
        Self::HttpToken,
        Self::HttpTokenFile,
        Self::HttpInsecure,
        Self::Log,
        Self::LogFormat,
    ];

    /// The key in a file.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Advertise => "advertise",
            Self::Bind => "bind",
            Self::Carry => "carry",
            Self::Cluster => "cluster",
            Self::Gateway => "gateway",
            Self::Horizon => "horizon",
            Self::Http => "http",
            Self::HttpInsecure => "http-insecure",
            Self::HttpToken => "http-token",
            Self::HttpTokenFile => "http-token-file",
            Self::Insecure => "insecure",
            Self::Key => "key",
            Self::KeyFile => "key-file",
            Self::Link => "link",
            Self::LinkKey => "link-key",
            Self::LinkKeyFile => "link-key-file",
            Self::Log => "log",
            Self::LogFormat => "log-format",
            Self::MinMembers => "min-members",
            Self::Multicast => "multicast",
            Self::MulticastInterface => "multicast-interface",
            Self::Name => "name",
            Self::Region => "region",
            Self::Replicated => "replicated",
            Self::ReplicatedDir => "replicated-dir",
            Self::ReplicatedLimit => "replicated-limit",
            Self::Scope => "scope",
            Self::Seed => "seed",
            Self::SeparateRegions => "separate-regions",
            Self::SourceLag => "source-lag",
            Self::Zone => "zone",
        }
    }

    /// An alternative spelling of the key, accepted in files and the environment.
    pub(super) const fn alias(self) -> Option<&'static str> {
        match self {
            Self::Replicated => Some("held"),
            Self::ReplicatedDir => Some("held-dir"),
            Self::ReplicatedLimit => Some("held-limit"),
            _ => None,
        }
    }

    /// Whether it is a secret itself, which comes by the environment only.
    pub(super) const fn is_secret(self) -> bool {
        matches!(self, Self::Key | Self::HttpToken | Self::LinkKey)
    }

    pub(crate) const fn shape(self) -> Shape {
        match self {
            Self::Seed
            | Self::MulticastInterface
            | Self::Replicated
            | Self::Link
            | Self::Carry
            | Self::Scope => Shape::List,
            Self::Insecure | Self::HttpInsecure | Self::SeparateRegions => Shape::Switch,
            Self::MinMembers => Shape::Number,
            _ => Shape::Text,
        }
    }

    /// The environment variable: `WEFT_` and the key in capitals.
    pub(crate) fn variable(self) -> String {
        variable_name(self.key())
    }

    /// The environment variable for [`alias`](Self::alias).
    pub(super) fn alias_variable(self) -> Option<String> {
        self.alias().map(variable_name)
    }

    /// Looks a setting up by its key or alias.
    pub(crate) fn from_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| setting.key() == key || setting.alias() == Some(key))
    }

    /// Looks a setting up by the environment variable for its key or alias.
    pub(super) fn from_variable(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| {
            setting.variable() == name || setting.alias_variable().as_deref() == Some(name)
        })
    }
}

fn variable_name(key: &str) -> String {
    format!("WEFT_{}", key.to_ascii_uppercase().replace('-', "_"))
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key())
    }
}
