//! Keeps a candidate's state in the shared namespace and in its file, and restores it from them.

use std::mem::take;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use weft::Mesh;
use weft::status::Finding;

use super::bugs::Bug;
use super::change::{Change, Gap};
use super::recent::RETENTION;
use super::set_aside::Saved;
use super::shared::{SharedState, WriteFailed};
use super::spool::Spool;
use super::status::{LOSSES, Monitor};

/// Each save is a record that every peer receives. A successor repeats this much work.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// The least interval between writes of a changed backlog. Each MiB in memory adds half a second.
const FILE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between searches for changes that others made to the items that are set aside.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The same while there are none. A new one is usually noticed by the size of the namespace.
const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Keeper<'a> {
    mesh: &'a Mesh,
    monitor: &'a Monitor,
    shared: &'a SharedState<'a>,
    path: Option<PathBuf>,
    history: String,
    /// Whether the shared state did not survive this candidate's restart, which was a gap.
    pub(super) was_interrupted: bool,
    /// Whether this candidate knows of no earlier run of the sink. A roster may yet remember one.
    is_first_start: bool,
    /// When the file may be written again.
    file_at: Instant,
    /// Identifies the file's items, unless it must be written anyway.
    in_file: Option<(usize, u64, u64)>,
    /// The time of the last search, and the size that the namespace had.
    scanned: Option<(Instant, usize)>,
}

impl<'a> Keeper<'a> {
    /// Fills the backlog with what the other candidates and the previous process have left.
    pub(super) fn restore(
        mesh: &'a Mesh,
        monitor: &'a Monitor,
        shared: &'a SharedState<'a>,
    ) -> Self {
        let Monitor { rules, runtime, name, .. } = monitor;
        let (path, history) = (rules.directory.as_ref(), shared.get::<String>("history"));
        let mut keeper = Self {
            mesh,
            monitor,
            shared,
            path: path.map(|directory| directory.join(format!("{name}.sink"))),
            history: history.clone().unwrap_or_else(|| format!("{:016x}", runtime.random())),
            was_interrupted: false,
            is_first_start: false,
            file_at: runtime.now(),
            in_file: None,
            scanned: None,
        };
        keeper.read_set_aside();
        let path = keeper.path.as_ref().filter(|_| !Bug::IgnoresFile.is(rules.bug));
        let loaded =
            path.map_or(Ok(None), |path| Spool::load(path, mesh.cluster(), &rules.namespace));
        let gap = match loaded {
            Ok(Some(mut spool)) => {
                // Adding these as new changes would undo a skip on another candidate.
                spool.omit_shared(|id| shared.knows_item(id));
                let age = runtime.wall().saturating_sub(Duration::from_secs(spool.since));
                spool.items.into_iter().for_each(|item| monitor.add(age, Change::Item(item)));
                keeper.history = spool.history;
                (history.as_ref() != Some(&keeper.history)).then_some(Gap::Interrupted)
            }
            Ok(None) => None,
            Err(problem) => Some(Gap::Missed(problem)),
        };
        let gap = gap.or_else(|| shared.has_stopped_without_cursor().then_some(Gap::Interrupted));
        keeper.is_first_start = gap.is_none() && history.is_none();
        let gap = gap.or_else(|| keeper.take_forgotten_run());
        keeper.was_interrupted = gap.is_some();
        gap.into_iter().for_each(|gap| monitor.add(Duration::ZERO, Change::Gap(gap)));
        keeper
    }

    /// Returns a gap if what seemed to be the first start has followed the loss of all state.
    fn take_forgotten_run(&mut self) -> Option<Gap> {
        let earlier = self.shared.get::<String>("earlier")?;
        (earlier != self.history && take(&mut self.is_first_start)).then_some(Gap::Interrupted)
    }

    /// Saves regularly. Never returns.
    pub(super) async fn run(&mut self) {
        loop {
            if let Some(gap) = self.take_forgotten_run() {
                self.monitor.add(Duration::ZERO, Change::Gap(gap));
            }
            if self.monitor.runtime.now() >= self.file_at {
                self.save_file();
            }
            // The failure is reported, and the next round repeats the write.
            let _ = self.save_shared().await;
            self.read_set_aside();
            self.monitor.log_conditions();
            self.monitor.runtime.sleep(SAVE_INTERVAL).await;
        }
    }

    /// Writes the backlog to the file if it has changed. Returns whether the file has it.
    pub(super) fn save_file(&mut self) -> bool {
        let Monitor { backlog, rules, runtime, .. } = self.monitor;
        let Some(path) = &self.path else { return false };
        let mut spool = Spool::new(self.mesh.cluster(), &rules.namespace, self.history.clone());
        let contents = backlog.with(|machine, now| {
            spool.since = runtime.wall().saturating_sub(machine.lag(now)).as_secs();
            spool.items = machine.items().cloned().collect();
            self.file_at =
                runtime.now() + FILE_INTERVAL + Duration::from_secs(machine.bytes() as u64 >> 21);
            spool.ids = machine.set_aside.ids();
            let issued = if spool.items.is_empty() { 0 } else { machine.progress.issued };
            (spool.items.len(), issued, spool.ids.iter().flatten().fold(0, |all, id| all ^ id))
        });
        if self.in_file != Some(contents) {
            let result = spool.save(path).map_err(|error| format!("{}: {error}", path.display()));
            self.in_file = result.is_ok().then_some(contents);
            self.monitor.record_file(result);
        }
        self.in_file.is_some()
    }

    /// Updates the shared state. The cursor follows everything that accounts for what it covers.
    pub(super) async fn save_shared(&mut self) -> Result<(), WriteFailed> {
        let (backlog, shared) = (&self.monitor.backlog, self.shared);
        self.compare_targets().await?;
        self.save_set_aside().await?;
        let (cursor, server) =
            backlog.with(|it, _| (it.progress.take_safe(), it.recent.server().map(str::to_owned)));
        for code in LOSSES {
            let saved = shared.get::<Finding>(code);
            match self.monitor.merge_loss(code, saved.as_ref()) {
                merged if merged == saved => {}
                Some(finding) => shared.set(code, &finding, None).await?,
                None => shared.remove(code).await?,
            }
        }
        let is_noted =
            shared.get("server") == server && shared.lifetime("server") > Some(RETENTION / 2);
        if let Some(server) = server.filter(|_| !is_noted && cursor.is_some()) {
            shared.set("server", &server, Some(RETENTION)).await?;
        }
        match shared.get::<String>("history") {
            None => shared.set("history", &self.history, None).await?,
            Some(history) if history != self.history => {
                (self.history, self.in_file) = (history, None);
                self.save_file();
            }
            Some(_) => {}
        }
        let Some(cursor) = cursor else { return Ok(()) };
        shared.save_cursor(&cursor).await
    }

    /// Only one candidate delivers, so any other's target misses the changes.
    async fn compare_targets(&self) -> Result<(), WriteFailed> {
        let (monitor, sink) = (self.monitor, &self.monitor.rules.sink);
        let own = format!(
            "{} with the prefix \"{}\"",
            sink.target,
            sink.prefix.as_bytes().escape_ascii()
        );
        let saved = self.shared.get::<String>("target");
        let mut other = saved.clone().filter(|saved| *saved != own);
        // Earlier releases change the target without its route, so the route names its target.
        let route = self.shared.get::<(String, u16)>("route");
        let route = route.filter(|(target, _)| *target == own).map(|(_, digest)| digest);
        if other.is_none() && route.zip(sink.route).is_some_and(|(saved, own)| saved != own) {
            other = Some(format!("another path, query or Host header at {}", sink.target));
        }
        if monitor.status().active {
            if let Some(other) = other.take() {
                monitor.add(Duration::ZERO, Change::Gap(Gap::OtherTarget(other)));
            }
            if let Some(digest) = sink.route.filter(|_| route != sink.route) {
                self.shared.set("route", &(&own, digest), None).await?;
            }
            if saved.as_ref() != Some(&own) {
                self.shared.set("target", &own, None).await?;
            }
        }
        monitor.record_other_target(other);
        Ok(())
    }

    async fn save_set_aside(&self) -> Result<(), WriteFailed> {
        let Monitor { backlog, rules, runtime, .. } = self.monitor;
        for item in backlog.with(|it, _| Vec::from_iter(it.set_aside.unsaved.keys().cloned())) {
            let taken = backlog.with(|machine, _| {
                let reason =
                    machine.set_aside.reason(&item).unwrap_or("it failed earlier").to_owned();
                Some((machine.set_aside.unsaved.remove(&item)?, reason))
            });
            let Some((hold, reason)) = taken else { continue };
            let (saved, id, mut result) = (Saved { item, reason }, runtime.random(), Ok(()));
            if !Bug::ForgetsSetAside.is(rules.bug) {
                result = self.shared.save_item(id, Some(&saved)).await;
            }
            backlog.update(|machine, now| match result {
                Ok(()) => {
                    machine.set_aside.handle_saved(&saved.item, id);
                    machine.progress.release(hold);
                }
                Err(WriteFailed) => {
                    machine.set_aside.insert(now, saved, hold, &mut machine.progress)
                }
            });
            result?;
        }
        for id in backlog.with(|machine, _| machine.set_aside.obsolete.clone()) {
            if backlog.with(|machine, _| machine.set_aside.skipped.contains(&id)) {
                self.shared.skip_item(id).await?;
                backlog.with(|machine, _| machine.set_aside.skipped.remove(&id));
            } else {
                self.shared.save_item(id, None).await?;
            }
            backlog.with(|machine, _| machine.set_aside.obsolete.remove(&id));
        }
        Ok(())
    }

    fn read_set_aside(&mut self) {
        let Monitor { backlog, runtime, .. } = self.monitor;
        let has_items = backlog.with(|machine, _| machine.set_aside.items().len() > 0);
        let len = self.shared.len();
        let is_due = self.scanned.is_none_or(|(at, last_len)| match has_items {
            true => runtime.since(at) >= SCAN_INTERVAL,
            false => runtime.since(at) >= IDLE_SCAN_INTERVAL || len != last_len,
        });
        let Some(items) = is_due.then(|| self.shared.items()).flatten() else { return };
        self.scanned = Some((runtime.now(), len));
        let mut gaps = Vec::new();
        backlog.update(|machine, now| {
            // A candidate with other settings has saved these.
            for (id, saved) in &items {
                if let Err(gap) = machine.check(&saved.item) {
                    machine.set_aside.obsolete.insert(*id);
                    gaps.push(gap);
                }
            }
            machine.set_aside.handle_shared(now, items);
        });
        gaps.into_iter().for_each(|gap| self.monitor.add(Duration::ZERO, Change::Gap(gap)));
    }
}
