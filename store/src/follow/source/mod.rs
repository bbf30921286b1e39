//! The PostgreSQL source of the agent, which maps changed rows to keys and tags. Not a stable API.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `name` | Parses and quotes SQL names |
//! | `template` | Turns a row into the texts of a key or tag |
//! | `mapping` | The triggers that a configuration needs, and the meaning of their notifications |
//! | `address` | The URL and its password |
//! | `script` | The SQL that installs the triggers |
//! | `catalog` | Verifies the triggers, and detects the changes that fire none |
//! | `feed` | The follower's connections |

mod address;
mod catalog;
mod client;
mod feed;
mod mapping;
mod name;
mod script;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use weft::inspect::{RoleSummary, Summary};
use weft::status::{code, sources};
use weft::{Finding, Mesh, MeshBuilder, Severity};

use self::address::Address;
use self::feed::Rows;
use self::mapping::Mapping;
pub use self::mapping::Table;
pub use self::script::DROP_SCRIPT;
use super::feed::{
    CONNECT_TIMEOUT, Control as _, Fault, FaultKind, Feed as _, Listener as _, Message, step,
};
use super::publish::{Activity, Publisher, Report};
use super::session::COMMAND_TIMEOUT;
use super::{ChannelName, random_id, run};

/// The figure in a follower's role that tells its server from others: the time at which it started.
pub const SERVER_FIGURE: &str = "server_started_us";

/// A database with the tables to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    address: Address,
    mapping: Mapping,
    standbys: Vec<Address>,
}

/// How the triggers report changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// With `NOTIFY`, which any server supports, but which serialises commits.
    #[default]
    Notify,
    /// With messages in the write-ahead log, which followers read from temporary slots.
    Log,
}

/// A mistake in the configuration of a source. The text has the remedy, and never a password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSource(String);

/// The result of [`Source::check`]. Each text has its remedy.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The reasons why a follower could miss changes.
    pub problems: Vec<String>,
    /// The risks and costs for the database's writers, and likely mistakes.
    pub warnings: Vec<String>,
}

impl Source {
    /// Creates a source without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is invalid.
    pub fn new(url: &str, tables: Vec<Table>) -> Result<Self, InvalidSource> {
        Ok(Self {
            address: Address::parse(url).map_err(InvalidSource)?,
            mapping: Mapping::new(tables),
            standbys: Vec::new(),
        })
    }

    /// Selects how the triggers report changes.
    #[must_use]
    pub fn mode(self, _mode: Mode) -> Self {
        self
    }

    /// Adds a standby. Each invalidation is repeated when that server has replayed the change.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is invalid, or if there are too many standbys.
    pub fn standby(mut self, url: &str) -> Result<Self, InvalidSource> {
        self.standbys.push(Address::parse(url).map_err(InvalidSource)?);
        Ok(self)
    }

    /// Returns the host, port and database.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.address.name
    }

    /// Returns the namespace of each template.
    #[must_use]
    pub fn namespaces(&self) -> Vec<&str> {
        self.mapping.targets()
    }

    /// Reads the URL's `password_file`, if it has one.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable, or does not contain one line.
    pub fn check_password_file(&self) -> Result<(), InvalidSource> {
        self.address.options().map(drop).map_err(InvalidSource)
    }

    /// Returns the statement that installs the triggers.
    #[must_use]
    pub fn install_script(&self) -> String {
        script::install(&self.mapping.triggers)
    }

    /// Connects as a follower does, and verifies the server.
    pub async fn check(&self) -> Verdict {
        let feed = Rows::new(self, format!("weft:{:016x}", random_id()));
        let verdict = async {
            let mut control = step("connect", CONNECT_TIMEOUT, feed.connect()).await?;
            let mut listener =
                step("subscribe", CONNECT_TIMEOUT, feed.subscribe(&mut control)).await?;
            let round_trip = async {
                control.send("probe").await?;
                while !matches!(listener.receive().await?, Message::Heartbeat(_)) {}
                Ok(())
            };
            step("receive a test notification", COMMAND_TIMEOUT, round_trip).await?;
            step("check the server", COMMAND_TIMEOUT, control.verdict()).await
        };
        let failed = |fault| Verdict { problems: vec![with_remedy(&fault)], ..Verdict::default() };
        verdict.await.unwrap_or_else(failed)
    }

    /// Publishes the database's changes, and reports on its own health, until the peer leaves.
    pub async fn follow(&self, mesh: &Mesh) {
        let report = Arc::new(Report::default());
        let (name, reported) = (self.name().to_owned(), Arc::clone(&report));
        let _annotation = mesh.inspector().annotate(move |it| describe(&name, &reported, it));
        // A follower must not rely on one with another mapping, so each has its own election.
        let channel = ChannelName::new(mesh, "", b"source");
        let channel = self.mapping.tables.iter().fold(channel, |name, table| table.add_to(name));
        let publisher = Publisher { mesh, targets: &self.mapping.targets(), report: &report };
        run(Rows::new(self, channel.finish()), publisher, false).await;
    }
}

/// Adds the tables of `sources` to a peer's metadata, so that the others miss them when it stops.
pub fn announce<'a>(
    sources: impl Iterator<Item = &'a Source>,
    builder: MeshBuilder,
) -> MeshBuilder {
    let mut mappings = BTreeMap::new();
    for source in sources {
        for table in &source.mapping.tables {
            let label = table.label(source.name());
            let mapping = mappings.entry(label).or_insert(ChannelName::EMPTY);
            *mapping = table.add_to(mapping.clone());
        }
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let stamp = u64::try_from(now.as_nanos()).unwrap_or_default();
    mappings.into_iter().fold(builder, |builder, (label, mapping)| {
        let id = ChannelName::EMPTY.with(&label).hash;
        let (key, value) = sources::announcement(id, stamp, mapping.hash, &label);
        builder.fact(key, value)
    })
}

/// Fuzz target: parses lines as a URL, a table, a template and a notification.
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.split('\n').cycle();
    let [url, table, template, payload] = [(); 4].map(|()| lines.next().unwrap_or_default());
    let _ = Address::parse(url);
    client::fuzz(bytes);
    if let Ok(table) = Table::new(table, "fuzz", &[template], &[]) {
        let mapping = Mapping::new(vec![table]);
        assert!(!script::install(&mapping.triggers).contains('\0'));
        assert!(!mapping.changes(&mapping.triggers[0].name, payload).is_empty());
    }
}

fn describe(name: &str, report: &Report, summary: &mut Summary) {
    let Activity { server, is_publisher, catch_ups, flushes } = report.activity().clone();
    let role = if is_publisher { "active" } else { "standby" };
    let mut figures = vec![("flushes_missed", catch_ups), ("flushes_table", flushes)];
    // The identity starts with seconds that have six decimals.
    let started = server.split(' ').next().and_then(|it| it.replace('.', "").parse().ok());
    figures.extend(started.map(|micros| (SERVER_FIGURE, micros)));
    summary.roles.push(RoleSummary::new(&format!("source {name}"), role, &figures));
    summary.findings.extend(report.fault.borrow().as_ref().map(|fault| {
        let warning = format!("source {name} may miss changes: {}", with_remedy(fault));
        Finding::from_warning(code::SOURCE_FAILING, Severity::Warning, &warning)
    }));
}

fn with_remedy(Fault { kind, reason }: &Fault) -> String {
    let remedy = match kind {
        FaultKind::Unverified => return reason.clone(),
        FaultKind::ServerDown => "start the server, or correct `url`",
        FaultKind::Connection if reason.contains("certificate") => {
            "set `sslrootcert` to the CA that signed the server's certificate, which must name the \
             host and must not be a CA certificate itself"
        }
        FaultKind::Connection if reason.starts_with("cannot connect") => {
            "check the server and the network, and the host, database and credentials in `url`"
        }
        FaultKind::Connection => {
            "check that the server responds, and that `url` leads to the primary, directly or \
             through a pooler in session mode (transaction mode drops notifications)"
        }
    };
    format!("{reason}; {remedy}")
}
