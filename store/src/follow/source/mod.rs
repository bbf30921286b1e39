//! The PostgreSQL source of the agent, which maps changed rows to keys and tags. Not a stable API.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `name` | Parses and quotes SQL names |
//! | `template` | Turns a row into the texts of a key or tag |
//! | `mapping` | The triggers that a configuration needs, and the meaning of their notifications |
//! | `client` | The URL, and connections to it |
//! | `server` | Runs a follower's statements without letting them pile up |
//! | `function`, `script` | The triggers, and the SQL that installs them |
//! | `catalog` | Verifies the triggers, and detects the changes that fire none |
//! | `warnings` | Finds risks and likely mistakes |
//! | `standbys` | Reads how far the standbys have replayed |
//! | `rows` | The state that a follower's connections share |
//! | `notify`, `log` | The feed of each mode |
//! | `feed` | The follower's connections, and what both modes share |

mod catalog;
mod client;
mod feed;
mod function;
pub(super) mod log;
mod mapping;
mod name;
mod notify;
mod rows;
mod script;
mod server;
mod standbys;
mod template;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::timeout;
use weft::inspect::{RoleSummary, Summary};
use weft::status::{Finding, Severity, code, sources};
use weft::{Mesh, MeshBuilder};

use self::client::Address;
use self::feed::Sender;
use self::mapping::Mapping;
pub use self::mapping::Table;
use self::rows::Rows;
pub use self::script::drop_script;
use super::election::STANDBYS_MAX;
use super::feed::{Control as _, Fault, FaultKind, Feed as _, Listener as _, Message, step};
use super::publish::{Activity, Publisher, Report};
use super::session::{COMMAND_TIMEOUT, SUBSCRIPTION_WAITS};
use super::{ChannelName, random_id, run};

/// How long [`Source::check`] lets a new slot wait for open transactions.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(10);
/// The findings of one source, which must fit in the peer's summary. The log has all problems.
const FINDINGS_MAX: usize = 3;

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
            mapping: Mapping::new(tables, Mode::Notify),
            standbys: Vec::new(),
        })
    }

    /// Selects how the triggers report changes.
    #[must_use]
    pub fn mode(self, mode: Mode) -> Self {
        Self { mapping: Mapping::new(self.mapping.tables, mode), ..self }
    }

    /// Adds a standby. Each invalidation is repeated when that server has replayed the change.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is invalid, or if there are too many standbys.
    pub fn standby(mut self, url: &str) -> Result<Self, InvalidSource> {
        let address = Address::parse(url).map_err(InvalidSource)?;
        let problem = if address.host_count() > 1 {
            "a standby's URL has several hosts; give each its own URL".to_owned()
        } else if self.standbys.len() == STANDBYS_MAX {
            format!("too many standbys: a source follows up to {STANDBYS_MAX}")
        } else {
            self.standbys.push(address);
            return Ok(self);
        };
        Err(InvalidSource(problem))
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

    /// Reads the `password_file` of each URL that has one.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is unreadable, or does not contain one line.
    pub fn check_password_file(&self) -> Result<(), InvalidSource> {
        let mut addresses = [&self.address].into_iter().chain(&self.standbys);
        addresses.try_for_each(Address::check_password_file).map_err(InvalidSource)
    }

    /// Returns the statement that installs the triggers.
    #[must_use]
    pub fn install_script(&self) -> String {
        script::install(&self.mapping)
    }

    /// Connects as a follower does, and verifies the server.
    pub async fn check(&self) -> Verdict {
        let mut verdict = Verdict::default();
        if let Err(fault) = self.verify(&mut verdict).await {
            verdict.problems.push(with_remedy(&fault, primary_remedy(&fault)));
        }
        verdict
    }

    /// Publishes the database's changes, and reports on its own health, until the peer leaves.
    pub async fn follow(&self, mesh: &Mesh) {
        // A follower must not rely on one with another mapping or other standbys, so each has its
        // own election. The heartbeats of two modes never meet.
        let channel = ChannelName::new(mesh, "", b"source");
        let channel = self.mapping.tables.iter().fold(channel, |name, table| table.add_to(name));
        let standbys = BTreeSet::from_iter(self.standbys.iter().map(|it| &it.name));
        let feed = Rows::new(self, standbys.into_iter().fold(channel, ChannelName::with).finish());
        let (name, report) = (self.name().to_owned(), Arc::clone(&feed.report));
        let _annotation = mesh.inspector().annotate(move |it| describe(&name, &report, it));
        let (_tasks, report) = (feed.standbys.watch(feed.id), Arc::clone(&feed.report));
        run(feed, Publisher { mesh, targets: &self.mapping.targets(), report: &report }, false)
            .await;
    }

    async fn verify(&self, verdict: &mut Verdict) -> Result<(), Fault> {
        let feed = Rows::new(self, format!("weft:{:016x}", random_id()));
        let mut control = step("connect", feed.connect_timeout(), feed.connect()).await?;
        if self.mapping.mode == Mode::Log {
            let requirements = log::requirements(&mut control.server);
            verdict.problems = step("check the server", COMMAND_TIMEOUT, requirements).await?;
        }
        if verdict.problems.is_empty() {
            round_trip(&feed, &mut control).await?;
        }
        let inspection = catalog::inspect(&mut control.server, &self.mapping, None);
        let inspection = step("check the server", COMMAND_TIMEOUT, inspection).await?;
        let tables = Vec::from_iter(inspection.problems());
        verdict.problems.extend(inspection.unverified.filter(|_| tables.is_empty()));
        verdict.problems.extend(tables);
        let warnings =
            warnings::all(&mut control.server, &self.mapping, verdict.problems.is_empty());
        verdict.warnings = step("check the server", COMMAND_TIMEOUT, warnings).await?;
        let identity = control.server().to_owned();
        feed.standbys.verify(&mut control.server, &identity, verdict).await;
        Ok(())
    }
}

/// Subscribes, and waits until a heartbeat arrives.
async fn round_trip(feed: &Rows, control: &mut Sender) -> Result<(), Fault> {
    let subscribe = step("subscribe", feed.subscribe_timeout(), feed.subscribe(control));
    let listener = timeout(feed.connect_timeout() + CHECK_WAIT_MAX, subscribe).await;
    let mut listener = listener.map_err(|_| Fault::connection(SUBSCRIPTION_WAITS))??;
    let round_trip = async {
        control.send("probe").await?;
        loop {
            match listener.receive().await? {
                Message::Changes(_) => {}
                Message::EarlyHeartbeat(_) if feed.source.mapping.mode == Mode::Notify => {
                    return Err(Fault::connection(notify::BLOCKED));
                }
                _ => return Ok(()),
            }
        }
    };
    step("receive a test notification", COMMAND_TIMEOUT, round_trip).await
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

/// Fuzz target: parses lines as a URL, a table, a template, a notification and the log.
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.split('\n').cycle();
    let [url, table, template, payload] = [(); 4].map(|()| lines.next().unwrap_or_default());
    let _ = Address::parse(url);
    client::fuzz(bytes);
    if let Ok(table) = Table::new(table, "fuzz", &[template], &[]) {
        for mode in [Mode::Notify, Mode::Log] {
            let mapping = Mapping::new(vec![table.clone()], mode);
            assert!(!script::install(&mapping).contains('\0'));
            assert!(!mapping.changes(&mapping.triggers[0].name, payload.as_bytes()).is_empty());
        }
    }
    log::fuzz(bytes);
}

fn describe(name: &str, report: &Report, summary: &mut Summary) {
    let Activity { server, is_publisher, catch_ups, flushes, problems } = report.activity().clone();
    let role = if is_publisher { "active" } else { "standby" };
    let mut figures = vec![("flushes_missed", catch_ups), ("flushes_table", flushes)];
    // The identity starts with seconds that have six decimals.
    let started = server.split(' ').next().and_then(|it| it.replace('.', "").parse().ok());
    figures.extend(started.map(|micros| (SERVER_FIGURE, micros)));
    summary.roles.push(RoleSummary::new(&format!("source {name}"), role, &figures));
    let fault = report.fault.borrow().as_ref().map(|it| with_remedy(it, primary_remedy(it)));
    let others = problems.into_iter().filter(|problem| fault.as_ref() != Some(problem));
    summary.findings.extend(fault.iter().cloned().chain(others).take(FINDINGS_MAX).map(
        |problem| {
            let warning = format!("source {name} may miss changes: {problem}");
            Finding::from_warning(code::SOURCE_FAILING, Severity::Warning, &warning)
        },
    ));
}

/// Returns the fault's reason, followed by `remedy` unless it has one.
fn with_remedy(Fault { reason, .. }: &Fault, remedy: &str) -> String {
    if reason.contains("; ") { reason.clone() } else { format!("{reason}; {remedy}") }
}

fn primary_remedy(Fault { kind, reason }: &Fault) -> &'static str {
    if *kind == FaultKind::ServerDown {
        "start the server, or correct `url`"
    } else if reason.starts_with("cannot connect") {
        "check the server and the network, and the host, database and credentials in `url`"
    } else {
        "check that the server responds, and that `url` leads to the primary, directly or through \
         a pooler in session mode (transaction mode drops notifications)"
    }
}
