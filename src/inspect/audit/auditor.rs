//! The auditor: a state machine that asks peers for digests and compares them, without I/O.
//!
//! It proceeds in steps. Each sends one request to several peers and ends when all have answered or
//! failed. Times are durations since the audit began.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::exchange::{Answer, Exchange, RETRY_DELAY};
use super::message::{
    COPIES_MAX, COPY_BYTES, Failure, KEY_BYTES_MAX, Key, PAGE_KEYS, Reply, Request, Sample,
};
use super::options::AuditOptions;
use super::plan::{names, plan};
use super::report::{AuditReport, Difference, LISTED_MAX};
use super::scan::Scan;
use super::suspect::{Doubt, Suspect, Witness, clock_error};

/// How long the horizons get to pass the last recheck. In a healthy mesh they take about a second.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(15);
const SETTLE_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest step, which keeps an audit within the peers' limit on requests.
const STEP_MIN: Duration = Duration::from_millis(5);

/// The next action of the auditor's driver.
#[derive(Debug)]
pub(crate) enum Step {
    /// Send these requests to the peers with these indices, and pass all results to
    /// [`Auditor::handle_answers`].
    Ask(Vec<(usize, Request)>),
    /// Poll again at this time.
    Wait(Duration),
    Done,
}

/// A suspect's namespace index and key.
type SuspectId = (usize, Key);

#[derive(Debug)]
enum Phase {
    Discover,
    /// Compares the keys of one namespace. `page` is empty while keys are being listed.
    Scan {
        namespace: usize,
        scan: Scan,
        page: Vec<Key>,
    },
    /// Reads the suspects again, a `page` at a time. The round after the last recheck is final.
    Recheck {
        round: usize,
        page: Vec<SuspectId>,
    },
    /// Waits for each peer's horizon to pass the time of its first reply in this phase.
    Settle {
        deadline: Duration,
    },
    /// Tells peers their number of violations, by namespace.
    Count(BTreeMap<usize, BTreeMap<usize, u32>>),
    Done,
}

/// One audit.
#[derive(Debug)]
pub(crate) struct Auditor {
    options: AuditOptions,
    salt: [u64; 2],
    report: AuditReport,
    phase: Phase,
    exchange: Option<Exchange>,
    ready_at: Duration,
    scan_ended_at: Duration,
    /// The peers to compare, for each namespace of the report.
    peers: Vec<Vec<usize>>,
    suspects: BTreeMap<SuspectId, Suspect>,
    /// The number of copies that suspects have had.
    copies: usize,
    /// The peers that were silent in this round, which are not asked again until the next.
    silent: BTreeSet<usize>,
    /// The peers that did not answer the first request, and take no part.
    excluded: BTreeSet<usize>,
    /// The generation and time that each peer's horizon must pass.
    marks: BTreeMap<usize, (u64, u64)>,
    /// By namespace and peer, the latest local or targeted invalidation: its time on that peer's
    /// clock, and a later time in milliseconds on the auditor's.
    partial: BTreeMap<usize, BTreeMap<usize, (u64, i64)>>,
    /// Why invalidations from other regions may be missing.
    region_doubt: Option<String>,
}

impl Auditor {
    /// Starts an audit of `peers`. The options must be valid, and `salt` must be random.
    pub(crate) fn new(options: AuditOptions, peers: Vec<String>, salt: [u64; 2]) -> Self {
        let peers = peers.into_iter().map(|name| (name, None)).collect();
        Self {
            options,
            salt,
            report: AuditReport { peers, ..AuditReport::default() },
            phase: Phase::Discover,
            exchange: None,
            ready_at: Duration::ZERO,
            scan_ended_at: Duration::ZERO,
            peers: Vec::new(),
            suspects: BTreeMap::new(),
            copies: 0,
            silent: BTreeSet::new(),
            excluded: BTreeSet::new(),
            marks: BTreeMap::new(),
            partial: BTreeMap::new(),
            region_doubt: None,
        }
    }

    pub(crate) const fn report(&self) -> &AuditReport {
        &self.report
    }

    pub(crate) fn poll(&mut self, now: Duration) -> Step {
        loop {
            if matches!(self.phase, Phase::Done) {
                self.report.is_finished = true;
                return Step::Done;
            }
            if now < self.ready_at {
                return Step::Wait(self.ready_at);
            }
            if let Some(exchange) = &self.exchange {
                return Step::Ask(exchange.unanswered.clone());
            }
            match self.next_requests(now) {
                Some(requests) if requests.is_empty() => self.complete(now, now, Vec::new()),
                Some(requests) => self.exchange = Some(Exchange::new(requests, now)),
                None => {}
            }
        }
    }

    pub(crate) fn handle_answers(&mut self, now: Duration, answers: Vec<Answer>) {
        let Some(exchange) = &mut self.exchange else { return };
        let cost = exchange.unanswered.first().map_or(0, |(_, request)| request.cost());
        let Some(answers) = exchange.handle(answers) else {
            self.ready_at = now + RETRY_DELAY;
            return;
        };
        let sent_at = exchange.sent_at;
        let pause = Duration::from_secs(cost as u64) / self.options.rate;
        (self.exchange, self.ready_at) = (None, sent_at + pause.max(STEP_MIN));
        self.complete(sent_at, now, answers);
    }

    /// Returns the requests of the next step, or `None` if the phase has ended instead.
    fn next_requests(&mut self, now: Duration) -> Option<Vec<(usize, Request)>> {
        let name_of = |namespace: usize| self.report.namespaces[namespace].name.clone();
        let to_each = |peers: &[usize], request: Request| {
            let peers = peers.iter().filter(|peer| !self.silent.contains(peer));
            Some(peers.map(|&peer| (peer, request.clone())).collect())
        };
        let read = |namespace: usize, keys: Vec<Key>| {
            let request = Request::Read { namespace: name_of(namespace), salt: self.salt, keys };
            to_each(&self.peers[namespace], request)
        };
        let everyone = || Vec::from_iter(0..self.report.peers.len());
        match &mut self.phase {
            Phase::Discover => {
                to_each(&everyone(), Request::Namespaces { names: self.options.namespaces.clone() })
            }
            Phase::Scan { namespace, scan, page } => {
                let namespace = *namespace;
                *page = scan.take_page();
                if !page.is_empty() {
                    return read(namespace, page.clone());
                }
                let list =
                    |(peer, from)| (peer, Request::List { namespace: name_of(namespace), from });
                let requests: Vec<_> = scan.positions().map(list).collect();
                if !requests.is_empty() {
                    return Some(requests);
                }
                let has_long_keys = scan.has_long_keys;
                self.end_scan(namespace, has_long_keys);
                self.begin_scan(namespace + 1, now);
                None
            }
            Phase::Recheck { round, page } => {
                let after = page.pop().map_or(Unbounded, Excluded);
                let mut rest = self.suspects.range((after, Unbounded)).map(|(id, _)| id).peekable();
                let Some(&&(namespace, _)) = rest.peek() else {
                    let next = *round + 1;
                    self.begin_round(next, now);
                    return None;
                };
                *page = rest.take_while(|id| id.0 == namespace).take(PAGE_KEYS).cloned().collect();
                read(namespace, page.iter().map(|(_, key)| key.clone()).collect())
            }
            Phase::Settle { .. } => to_each(&everyone(), Request::Clock {}),
            Phase::Count(counts) => {
                let Some((namespace, counts)) = counts.pop_first() else {
                    self.phase = Phase::Done;
                    return None;
                };
                let count =
                    |violations| Request::Count { namespace: name_of(namespace), violations };
                Some(counts.into_iter().map(|(peer, n)| (peer, count(n))).collect())
            }
            Phase::Done => None,
        }
    }

    /// Processes the results of a step that began at `sent_at`.
    fn complete(&mut self, sent_at: Duration, now: Duration, answers: Vec<Answer>) {
        let replies = self.accept(answers);
        match &mut self.phase {
            Phase::Discover => {
                self.excluded.clone_from(&self.silent);
                self.report.is_truncated = replies.iter().any(|(_, reply)| reply.omitted > 0);
                let offers = replies.into_iter().flat_map(|(peer, reply)| {
                    reply.namespaces.into_iter().map(move |offer| (peer, offer))
                });
                self.peers = plan(&mut self.report, &self.options.namespaces, offers);
                self.begin_scan(0, now);
            }
            Phase::Scan { scan, page, .. } if page.is_empty() => scan.handle_pages(replies),
            Phase::Scan { namespace, page, .. } => {
                let (namespace, page) = (*namespace, mem::take(page));
                self.note_partial_invalidations(namespace, &replies, now);
                self.compare(namespace, page, &replies, sent_at);
            }
            Phase::Recheck { round, page } => {
                let (is_final, page) = (*round == self.options.rechecks.len(), page.clone());
                self.note_partial_invalidations(page[0].0, &replies, now);
                self.recheck(&page, &replies, is_final);
            }
            Phase::Settle { deadline } => {
                let deadline = *deadline;
                self.settle(&replies, now, deadline);
            }
            Phase::Count(_) | Phase::Done => {}
        }
    }

    /// Records the failures among `answers`, and returns the usable replies.
    fn accept(&mut self, answers: Vec<Answer>) -> Vec<(usize, Reply)> {
        let keys = match &self.phase {
            Phase::Scan { page, .. } => page.len(),
            Phase::Recheck { page, .. } => page.len(),
            _ => 0,
        };
        let mut replies = Vec::new();
        for (peer, result) in answers {
            self.report.peers[peer].1 = Some(result.as_ref().map(drop).map_err(|error| *error));
            if result.is_err() {
                self.silent.insert(peer);
            }
            let problem = match result {
                Ok(reply) => match reply.failure {
                    None if reply.copies.len() == keys => {
                        replies.push((peer, reply));
                        continue;
                    }
                    None | Some(Failure::Invalid) => "it sent an invalid reply",
                    Some(Failure::Closed) => "it closed the namespace",
                    Some(Failure::Panicked) => "its digest function panicked",
                    Some(Failure::Stalled) => "a digest function there is too slow or blocked",
                },
                Err(_) => "it stopped answering",
            };
            if let Phase::Scan { namespace, scan, .. } = &mut self.phase {
                scan.remove_peer(peer);
                self.peers[*namespace].retain(|&other| other != peer);
                let gap =
                    format!("the scan of {} is incomplete: {problem}", self.report.peers[peer].0);
                self.report.namespaces[*namespace].gaps.push(gap);
            }
        }
        replies
    }

    /// Starts to scan a namespace, or starts the rechecks if there are no more.
    fn begin_scan(&mut self, namespace: usize, now: Duration) {
        let Some(peers) = self.peers.get_mut(namespace) else {
            self.scan_ended_at = now;
            return self.begin_round(0, now);
        };
        let silent: Vec<usize> = peers.extract_if(.., |peer| self.silent.contains(peer)).collect();
        if !silent.is_empty() {
            let gap = format!("not scanned on {}: no answer", names(&self.report, &silent));
            self.report.namespaces[namespace].gaps.push(gap);
        }
        let sample = self.options.sample.map(|keys| keys as usize);
        // The cast keeps 16 random bits.
        let scan = Scan::new(peers, sample, self.salt[0] as u16);
        self.phase = Phase::Scan { namespace, scan, page: Vec::new() };
    }

    fn end_scan(&mut self, namespace: usize, has_long_keys: bool) {
        let audit = &mut self.report.namespaces[namespace];
        if has_long_keys {
            audit.gaps.push(format!("keys longer than {KEY_BYTES_MAX} bytes were not compared"));
        }
        if audit.undecided > 0 {
            let count = audit.undecided;
            audit.gaps.push(format!("too many differences: {count} were not checked again"));
        }
        if audit.compared == 0 && audit.gaps.is_empty() && !self.options.namespaces.is_empty() {
            audit.gaps.push("no key was found on two peers".to_owned());
        }
    }

    /// Takes the first sample of a page of keys.
    fn compare(
        &mut self,
        namespace: usize,
        page: Vec<Key>,
        replies: &[(usize, Reply)],
        sent_at: Duration,
    ) {
        let audit = &mut self.report.namespaces[namespace];
        let is_replicated = audit.replicated;
        for (index, key) in page.into_iter().enumerate() {
            let witness = |(peer, reply): &(usize, Reply)| {
                Some(Witness::new(
                    *peer,
                    reply.generation,
                    copy(reply, index, is_replicated)?,
                    millis(sent_at),
                ))
            };
            let (id, suspect) =
                ((namespace, key), Suspect(replies.iter().filter_map(witness).collect()));
            audit.compared += u64::from(suspect.0.len() >= 2);
            if !suspect.differs() || self.suspects.contains_key(&id) {
                continue;
            }
            let cost = suspect.0.len() + id.1.0.len() / COPY_BYTES;
            if self.copies + cost > COPIES_MAX {
                audit.undecided += 1;
            } else {
                self.copies += cost;
                self.suspects.insert(id, suspect);
                audit.pending += 1;
            }
        }
    }

    fn note_partial_invalidations(
        &mut self,
        namespace: usize,
        replies: &[(usize, Reply)],
        now: Duration,
    ) {
        for (peer, reply) in replies {
            let Some(at) = reply.partial_invalidation_at else { continue };
            let age = millis(Duration::from_nanos(reply.now.saturating_sub(at)));
            let before = millis(now) - age + clock_error(age);
            // The first estimate of an invalidation's time is the closest.
            let known = self.partial.entry(namespace).or_default().entry(*peer);
            let known = known.or_insert((at, before));
            if known.0 != at {
                *known = (at, before.max(known.1));
            }
        }
    }

    /// Starts a recheck, the wait for the horizons that follows the last one, or the verdicts.
    fn begin_round(&mut self, round: usize, now: Duration) {
        if self.suspects.is_empty() || round > self.options.rechecks.len() {
            return self.judge();
        }
        self.silent.clone_from(&self.excluded);
        if let Some(&delay) = self.options.rechecks.get(round) {
            self.ready_at = self.ready_at.max(self.scan_ended_at + delay);
            self.phase = Phase::Recheck { round, page: Vec::new() };
        } else {
            self.phase = Phase::Settle { deadline: now + SETTLE_TIMEOUT };
        }
    }

    fn recheck(&mut self, page: &[SuspectId], replies: &[(usize, Reply)], is_final: bool) {
        for (index, id) in page.iter().enumerate() {
            let Some(suspect) = self.suspects.get_mut(id) else { continue };
            for (peer, reply) in replies {
                let doubt = if !is_final {
                    Some(Doubt::Unread)
                } else if !has_passed(self.marks.get(peer), reply) {
                    Some(Doubt::Behind)
                } else {
                    reply.is_recovering.then_some(Doubt::Recovering)
                };
                suspect.observe(
                    (*peer, reply.generation),
                    copy(reply, index, self.report.namespaces[id.0].replicated),
                    doubt,
                );
            }
            if !suspect.differs() {
                self.suspects.remove(id);
                let audit = &mut self.report.namespaces[id.0];
                (audit.pending, audit.resolved) = (audit.pending - 1, audit.resolved + 1);
            }
        }
    }

    fn settle(&mut self, replies: &[(usize, Reply)], now: Duration, deadline: Duration) {
        let mut is_settled = true;
        for (peer, reply) in replies {
            let mark = self.marks.entry(*peer).or_insert((reply.generation, reply.now));
            is_settled &= has_passed(Some(mark), reply);
        }
        self.region_doubt = self.region_doubt.take().or_else(|| region_doubt(replies));
        if is_settled || now >= deadline {
            self.phase = Phase::Recheck { round: self.options.rechecks.len(), page: Vec::new() };
        } else {
            self.ready_at = now + SETTLE_INTERVAL;
        }
    }

    fn judge(&mut self) {
        let mut counts = BTreeMap::<usize, BTreeMap<usize, u32>>::new();
        let AuditReport { peers, namespaces, mismatches, undecided, .. } = &mut self.report;
        for ((namespace, Key(key)), suspect) in mem::take(&mut self.suspects) {
            let partial = self.partial.get(&namespace).into_iter().flat_map(BTreeMap::values);
            let verdict = suspect.judge(partial.map(|&(_, before)| before).max());
            let doubt = verdict.doubt.map(|(peer, doubt)| doubt.explain(&peers[peer].0));
            let reason = doubt.or_else(|| self.region_doubt.clone());
            let audit = &mut namespaces[namespace];
            audit.pending -= 1;
            let list = if reason.is_some() {
                audit.undecided += 1;
                &mut *undecided
            } else {
                audit.mismatches += 1;
                for peer in verdict.dissenters() {
                    *counts.entry(namespace).or_default().entry(peer).or_default() += 1;
                }
                &mut *mismatches
            };
            if list.len() < LISTED_MAX {
                let named =
                    |group: &Vec<usize>| group.iter().map(|&p| peers[p].0.clone()).collect();
                let groups = verdict.groups.iter().map(named).collect();
                list.push(Difference { namespace: audit.name.clone(), key, groups, reason });
            }
        }
        self.phase = Phase::Count(counts);
    }
}

/// Returns a peer's copy of a key. A cache may lack any key, but a replica's lack is compared.
fn copy(reply: &Reply, index: usize, is_replicated: bool) -> Option<Sample> {
    reply.copies[index].or_else(|| is_replicated.then(Sample::default))
}

fn region_doubt(replies: &[(usize, Reply)]) -> Option<String> {
    let mut replies = replies.iter().map(|(_, reply)| reply);
    if let Some(region) = replies.clone().find_map(|reply| reply.lagging_region.as_ref()) {
        return Some(format!("invalidations from region {region} are delayed; see `weft regions`"));
    }
    let is_unlinked =
        replies.clone().any(|reply| reply.is_regional) && !replies.any(|reply| reply.is_gateway);
    is_unlinked.then(|| {
        "no gateway answered, so invalidations from other regions may be missing".to_owned()
    })
}

/// Returns whether the horizon in `reply` has passed a time on the same peer's clock.
fn has_passed(mark: Option<&(u64, u64)>, reply: &Reply) -> bool {
    mark.is_some_and(|&(generation, at)| reply.generation == generation && reply.horizon >= at)
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
