//! Settings that come from outside the program: `WEFT_*` variables and key files.

use std::path::Path;

use super::{MeshBuilder, Program, node_policy};
use crate::net::BindError;
use crate::run::{Multicast, StartError};
use crate::setting::variables::{InvalidSetting, Variables};
use crate::setting::{secret, value};
use crate::types::Scope;

/// The variables that Python reads itself, because arguments of `configure` override them.
const WORKER_ARGUMENTS: [&str; 7] = [
    "WEFT_CLUSTER",
    "WEFT_SEED",
    "WEFT_KEY",
    "WEFT_KEY_FILE",
    "WEFT_BIND",
    "WEFT_ADVERTISE",
    "WEFT_HORIZON",
];
/// The further variables that a worker obeys, in groups that depend on each other.
const WORKER_OPTIONS: [&[&str]; 6] = [
    &["WEFT_REGION"],
    &["WEFT_ZONE"],
    &["WEFT_FAILURE_DETECTOR"],
    &["WEFT_PROBE_INTERVAL"],
    &["WEFT_SEND_INTERVAL"],
    &["WEFT_MULTICAST", "WEFT_MULTICAST_INTERFACE"],
];
/// The variables that a worker does not obey, with the reason.
const NOT_FOR_WORKERS: [(&str, &str); 6] = [
    ("WEFT_NAME", "each worker generates its name"),
    ("WEFT_MIN_MEMBERS", "a worker caches once it has reached a seed"),
    ("WEFT_INSECURE", "workers on several hosts need a key"),
    ("WEFT_BROKER", "workers use UDP"),
    ("WEFT_SEPARATE_REGIONS", "workers form one mesh in all regions"),
    ("WEFT_SCOPE", "workers form one mesh in all regions"),
];

impl MeshBuilder {
    /// Applies the `WEFT_*` environment variables, which the agent and Python also read.
    ///
    /// Without any, the peer listens on loopback and joins the other copies on its host. On several
    /// hosts, set `WEFT_SEED` and `WEFT_KEY_FILE`:
    ///
    /// | Variable | Sets | Example |
    /// | --- | --- | --- |
    /// | `WEFT_SEED` | [`seeds`](Self::seeds) | `web-1,web-2` |
    /// | `WEFT_KEY_FILE`, or the keys in `WEFT_KEY` | [`key_file`](Self::key_file) | `weft.key` |
    /// | `WEFT_BIND` | [`bind`](Self::bind) | `:7947` |
    /// | `WEFT_ADVERTISE` | [`advertise`](Self::advertise) | `10.0.0.5` |
    /// | `WEFT_CLUSTER` | The cluster name | `shop-staging` |
    /// | `WEFT_NAME` | [`name`](Self::name) | `web-1` |
    /// | `WEFT_HORIZON` | [`horizon_policy`](Self::horizon_policy) | `strict` |
    ///
    /// `docs/reference/configuration.md` lists the rest. A variable replaces what earlier calls
    /// have set, so call this last. An empty variable counts as unset, and an invalid one makes
    /// [`start`](Self::start) fail with [`StartError::Setting`].
    ///
    /// Without a bind address, a peer that may have other hosts to talk to listens on all
    /// interfaces, on the first free port from 7946 to 8010. Any other takes the first free
    /// loopback port from 7946 to 7977, and uses the occupied ones as seeds.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), weft::StartError> {
    /// let mesh = weft::Mesh::builder("shop").env().start().await?;
    /// mesh.ready().await;
    /// # Ok(()) }
    /// ```
    #[doc(alias("from_env", "environment"))]
    #[must_use]
    pub fn env(self) -> Self {
        self.with_variables(&Variables::new(std::env::vars_os()))
    }

    /// Reads a file now, and adds each [key](Self::key) in it.
    ///
    /// The file has one key per line, as `weft keys new` or `openssl rand -hex 32` prints it, and
    /// `#` starts a comment. If it is unreadable, invalid, group-writable or accessible to other
    /// users, [`start`](Self::start) fails with [`StartError::Setting`]. A secret that Docker or
    /// Kubernetes has mounted can have any mode.
    #[must_use]
    pub fn key_file(mut self, path: impl AsRef<Path>) -> Self {
        match secret::read_keyring(path.as_ref()) {
            Ok(keys) => self.keys.extend(keys),
            Err(problem) => self.invalid_key_file = Some(InvalidSetting::new("key_file", problem)),
        }
        self
    }

    /// Applies the variables that Python does not read itself. One that it cannot use causes a
    /// warning, since it may be meant for an agent. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn worker_env(mut self, is_networked: bool) -> Self {
        let env = Variables::new(std::env::vars_os());
        let mut ignored = Vec::new();
        ignored.extend(WORKER_ARGUMENTS.iter().filter_map(|name| env.get(name, |_| Ok(())).err()));
        ignored
            .extend(WORKER_OPTIONS.iter().filter_map(|names| self.apply(&env.only(names)).err()));
        if (!is_networked || self.keys.is_empty()) && self.multicast.take().is_some() {
            ignored.push(InvalidSetting::new("WEFT_MULTICAST", "it needs WEFT_KEY_FILE"));
        }
        for (name, reason) in NOT_FOR_WORKERS {
            let refuse = |text: &str| match value::switch(text) {
                Ok(false) => Ok(()),
                _ => Err(reason.to_owned()),
            };
            ignored.extend(env.get(name, refuse).err());
        }
        self.ignored_variables =
            ignored.into_iter().map(|it| StartError::from(it).to_string()).collect();
        self
    }

    pub(super) fn with_variables(mut self, variables: &Variables) -> Self {
        self.program = Some(Program::Service);
        self.invalid_variable = self.apply(variables).err();
        self
    }

    /// Returns the error that [`env`](Self::env) or [`key_file`](Self::key_file) has deferred.
    pub(super) fn check_environment(&self) -> Result<(), InvalidSetting> {
        if let Some(invalid) = self.invalid_variable.as_ref().or(self.invalid_key_file.as_ref()) {
            return Err(invalid.clone());
        }
        if self.expects_broker && self.broker.is_none() && !self.standalone {
            let problem = "this program has no broker adapter: pass `weft_broker::from_url` to \
                           `MeshBuilder::broker`, or unset the variable to use UDP";
            return Err(InvalidSetting::new("WEFT_BROKER", problem));
        }
        Ok(())
    }

    fn apply(&mut self, env: &Variables) -> Result<(), InvalidSetting> {
        let label = |text: &str| value::label(text).map(|label| label.to_string());
        let scope = |text: &str| text.parse::<Scope>().map_err(|error| error.to_string());
        set(&mut self.cluster, env.get("WEFT_CLUSTER", value::cluster)?.map(|it| it.to_string()));
        set(&mut self.name, env.get("WEFT_NAME", value::peer_name)?.map(|it| it.to_string()));
        set(&mut self.region, env.get("WEFT_REGION", label)?);
        set(&mut self.zone, env.get("WEFT_ZONE", label)?);
        set(&mut self.separate_regions, env.get("WEFT_SEPARATE_REGIONS", value::switch)?);
        set(&mut self.scopes, env.list("WEFT_SCOPE", scope)?);
        set(&mut self.seeds, env.list("WEFT_SEED", value::seed)?);
        set(&mut self.min_members, env.get("WEFT_MIN_MEMBERS", value::member_count)?);
        set(&mut self.insecure, env.get("WEFT_INSECURE", value::switch)?);
        set(&mut self.horizon.policy, env.get("WEFT_HORIZON", value::horizon)?.map(node_policy));
        set(&mut self.failure_detector, env.get("WEFT_FAILURE_DETECTOR", value::failure_detector)?);
        set(&mut self.probe_interval, env.get("WEFT_PROBE_INTERVAL", value::probe_interval)?);
        set(&mut self.send_interval, env.get("WEFT_SEND_INTERVAL", value::send_interval)?);
        set(&mut self.advertise, env.get("WEFT_ADVERTISE", value::advertise)?);
        if let Some(bind) = env.get("WEFT_BIND", value::bind)? {
            (self.bind, self.has_bind) = (bind, true);
        }
        let is_on = |text: &str| Ok(!text.eq_ignore_ascii_case("off"));
        set(&mut self.expects_broker, env.get("WEFT_BROKER", is_on)?);
        self.apply_multicast(env)?;
        self.apply_keys(env)
    }

    fn apply_multicast(&mut self, env: &Variables) -> Result<(), InvalidSetting> {
        const INTERFACE: &str = "WEFT_MULTICAST_INTERFACE";
        if let Some(group) = env.get("WEFT_MULTICAST", value::multicast)? {
            let interfaces = self.multicast.take().map(|it| it.interfaces).unwrap_or_default();
            self.multicast = group.map(|group| Multicast { group, interfaces });
        }
        if let Some(interfaces) = env.list(INTERFACE, |name| Ok(name.to_owned()))? {
            let no_group =
                || InvalidSetting::new(INTERFACE, "it needs a group: set WEFT_MULTICAST");
            self.multicast.as_mut().ok_or_else(no_group)?.interfaces = interfaces;
        }
        Ok(())
    }

    fn apply_keys(&mut self, env: &Variables) -> Result<(), InvalidSetting> {
        let inline = env.get("WEFT_KEY", secret::parse_keyring)?;
        let from_file = env.get("WEFT_KEY_FILE", |path| match inline {
            Some(_) => Err("conflicts with WEFT_KEY: set only one of them".to_owned()),
            None => secret::read_keyring(path.as_ref()),
        })?;
        if let Some(keys) = inline.or(from_file) {
            (self.keys, self.invalid_key_file) = (keys, None);
        }
        Ok(())
    }
}

impl From<InvalidSetting> for StartError {
    fn from(InvalidSetting { name, problem }: InvalidSetting) -> Self {
        Self::Setting { name, problem }
    }
}

/// Restates an error of the start in terms of the variable that would correct it.
pub(super) fn name_variable(error: StartError) -> StartError {
    let (name, problem) = match error {
        StartError::Insecure(_) | StartError::InsecureBroker(_) => (
            "WEFT_KEY_FILE",
            "it is not set, and a mesh of several hosts needs a key: run `(umask 077; openssl rand \
             -hex 32 > weft.key)` and copy that file to each host, or set WEFT_INSECURE=true if \
             the network is trusted"
                .to_owned(),
        ),
        StartError::Bind(BindError::InUse { .. }) => (
            "WEFT_BIND",
            format!("{error}; each process takes its own port unless this variable or the \
                 advertised address names one"),
        ),
        StartError::Bind(_) => ("WEFT_BIND", format!("{error}; choose another address")),
        StartError::Advertise(_) | StartError::BrokerConflict("advertise") => {
            ("WEFT_ADVERTISE", error.to_string())
        }
        StartError::Multicast(_) | StartError::BrokerConflict("multicast") => {
            ("WEFT_MULTICAST", error.to_string())
        }
        StartError::BrokerConflict("bind") => ("WEFT_BIND", error.to_string()),
        StartError::BrokerConflict("seed") => ("WEFT_SEED", error.to_string()),
        StartError::NoRegion => ("WEFT_REGION", error.to_string()),
        error => return error,
    };
    StartError::Setting { name, problem }
}

fn set<T>(setting: &mut T, value: Option<impl Into<T>>) {
    if let Some(value) = value {
        *setting = value.into();
    }
}
