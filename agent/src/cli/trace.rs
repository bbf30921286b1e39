//! `weft trace`: shows every peer's copy of one key, and follows its invalidations.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure, USAGE};
use super::namespace::{NamespaceArg, warn_if_unused};
use super::output::{self, Format, PipeState, printable};
use crate::http::check_key_length;
use crate::http::types::Report;
use crate::http::types::trace::{LaneRow, RecordRow, TraceDocument, TraceRequest, ago};

/// Each request also renews the filters.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Peers have few filters, so this command's one expires soon after it exits.
const FILTER_TTL_MS: u64 = 10_000;
/// How long the first lines wait, even beyond `--for`, for peers to search their logs.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of peers named in a line about an earlier record.
const NAMED_PEERS_MAX: usize = 8;

/// Show each peer's copy of a key, and follow its invalidations.
///
/// Begins with one line per peer: whether it holds the key, for how long it has, when that expires,
/// and its last invalidation. Peers that are silent or run an older release are named.
///
/// Then prints where a record for the key is published, sent and applied (direct, relayed, or
/// repaired from another peer), along with flushes, refused fills and overtaken writes. Tag, prefix,
/// pattern and namespace invalidations are included if they cover the key. Reasons are shown, and
/// values never are. Records and events from before the command have their age.
///
/// A time with `+` is the gap since the previous event of the same peer, on that peer's clock.
/// Neither the times nor the order of lines show latency between peers: use `weft rtt` for that.
///
/// Runs until Ctrl-C or --for. With --output json, each line is a response of POST /v1/trace that
/// has something new.
///
/// Exits 4 if no peer traces the key.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft trace --namespace users --for 0s 42
  weft trace --namespace users 42
  weft trace --namespace users --for 30s --output json 42
  weft trace --namespace sessions --hex 00ff10

{EXIT_CODES_HELP}"
))]
pub(super) struct TraceArgs {
    /// The key, which is literal and may contain any bytes
    #[arg(value_name = "KEY")]
    key: OsString,
    #[command(flatten)]
    namespace: NamespaceArg,
    /// Read KEY as hexadecimal digits
    #[arg(long)]
    hex: bool,
    /// Stop after this time
    ///
    /// With 0s, prints each peer's copy, the earlier records and any buffered events.
    #[arg(long = "for", value_name = "DURATION", value_parser = crate::config::duration::parse)]
    duration: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn run(args: &TraceArgs) -> Result<ExitCode, Failure> {
    let (client, format) = (args.connection.client()?, args.connection.client.output);
    let mut request = TraceRequest {
        namespace: args.namespace.name().to_owned(),
        key_hex: Some(hex::encode(args.key()?)),
        ttl_ms: Some(FILTER_TTL_MS),
        ..TraceRequest::default()
    };
    let (mut screen, start, mut has_traced) = (Screen::default(), Instant::now(), false);
    loop {
        let (is_first, elapsed) = (request.after.is_none(), start.elapsed());
        let response = client.post("/v1/trace", &request)?;
        let document: TraceDocument = response.read()?;
        let is_searching = document.lanes.iter().any(|lane| lane.searching);
        let grace = if is_searching { SEARCH_TIMEOUT } else { Duration::ZERO };
        let is_last = args.duration.is_some_and(|limit| elapsed >= limit + grace);
        if is_first {
            args.namespace.warn_if_default();
            if document.lanes.iter().all(|lane| copy(lane).0 == "no_cache") {
                warn_if_unused(&client, std::slice::from_ref(&request.namespace));
            }
        }
        has_traced |= document.lanes.iter().any(|lane| problem(lane).is_none());
        let may_trace = !is_last && document.lanes.iter().any(|it| it.report == Report::Pending);
        let had_begun = screen.has_begun;
        let lines = screen.update(&document, is_last || elapsed >= grace);
        let has_news = document.lanes.iter().any(|it| it.earlier.len() + it.events.len() > 0);
        let text = match format {
            Format::Table => lines,
            Format::Json if is_first || has_news || !lines.is_empty() => {
                format!("{}\n", response.document)
            }
            Format::Json => String::new(),
        };
        let is_closed = output::print_as(format, &text)? == PipeState::Closed;
        if !has_traced && !may_trace {
            let problem = "no peer traces the key; stop other traces, or run `weft doctor`";
            return Err(Failure::new(super::exit::AGENT, problem.to_owned()));
        }
        if screen.has_begun && !had_begun && !is_last {
            output::diagnostic(&heading(&document));
        }
        if is_closed || is_last {
            return Ok(ExitCode::SUCCESS);
        }
        request.after = Some(document.cursor);
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl TraceArgs {
    fn key(&self) -> Result<Vec<u8>, Failure> {
        let usage = |problem| Failure::new(USAGE, problem);
        let key = if self.hex {
            let problem = "with --hex, KEY must be pairs of hexadecimal digits, such as 00ff10";
            hex::decode(self.key.as_bytes()).map_err(|_| usage(problem.to_owned()))?
        } else {
            self.key.as_bytes().to_vec()
        };
        check_key_length("key", &key).map_err(usage)?;
        Ok(key)
    }
}

fn heading(document: &TraceDocument) -> String {
    let tracing = document.lanes.iter().filter(|lane| problem(lane).is_none()).count();
    format!(
        "tracing on {tracing} of {} peers; a time with + is the gap since the same peer's previous \
         event, not a latency",
        document.lanes.len()
    )
}

/// Returns the reason why a peer is not tracing the key, as a word and an explanation.
fn problem(lane: &LaneRow) -> Option<(&'static str, &'static str)> {
    let explanation = match lane.report {
        Report::Ok if lane.full => return Some(("full", "it traces too many keys; stop a trace")),
        Report::Ok => return None,
        Report::Pending => "it is too busy to answer",
        Report::Unsupported => "it runs a release that cannot trace; upgrade it",
        Report::Silent => "it does not answer; run `weft doctor`",
    };
    Some((lane.report.label(), explanation))
}

/// Returns the state of a peer's copy, as a word and an explanation.
fn copy(lane: &LaneRow) -> (&str, &str) {
    let failure = problem(lane).unwrap_or(("unknown", "it reported no copy"));
    lane.copy.as_ref().map_or(failure, |copy| (&copy.state, &copy.text))
}

/// Turns successive responses into lines of text.
#[derive(Default)]
struct Screen {
    peers: BTreeMap<String, PeerState>,
    /// The earlier records that have not been printed, each with the peers that have logged it.
    earlier: Vec<(RecordRow, Vec<String>)>,
    /// The events that wait for the first lines, for at most [`SEARCH_TIMEOUT`].
    events: Vec<String>,
    /// Whether each peer's copy has been printed.
    has_begun: bool,
}

#[derive(Default)]
struct PeerState {
    /// Whether the peer has recovered from a problem, and its copy has not been printed since.
    owes_copy: bool,
    problem: Option<(&'static str, &'static str)>,
    /// The time of the peer's latest event.
    previous_us: Option<u64>,
}

impl Screen {
    /// Returns nothing until the first call that `is_due`, because the copies come first and their
    /// last invalidations depend on the searches.
    fn update(&mut self, document: &TraceDocument, is_due: bool) -> String {
        let mut lanes: Vec<_> = document.lanes.iter().collect();
        self.peers.retain(|name, _| lanes.iter().any(|lane| lane.peer == *name));
        lanes.iter().for_each(|lane| self.merge_earlier(lane));
        let width = lanes.iter().map(|lane| lane.peer.len()).max().unwrap_or_default();
        let mut lines = Vec::new();
        for lane in lanes.iter().filter(|_| !self.has_begun) {
            // Its line below has any problem except `full`.
            let state = self.peers.entry(lane.peer.clone()).or_default();
            state.problem = problem(lane).filter(|_| !lane.full || !is_due);
            let (word, text) = copy(lane);
            lines.push(format!("{:width$}  {word:<11}  {text}", lane.peer));
        }
        // Show a publisher before its receivers.
        lanes.sort_by_key(|lane| !lane.events.iter().any(|event| event.event == "publish"));
        for lane in lanes {
            let state = self.peers.entry(lane.peer.clone()).or_default();
            state.update(lane, |gap, event, text| {
                self.events.push(format!("{:width$}  {gap:>12}  {event:<15}  {text}", lane.peer));
            });
        }
        self.has_begun |= is_due;
        if !self.has_begun {
            return String::new();
        }
        if is_due {
            lines.extend(self.earlier.drain(..).map(|(record, peers)| {
                let mut holders = peers.join(", ");
                if peers.len() > NAMED_PEERS_MAX {
                    holders = format!("{} peers", peers.len());
                }
                format!("{}, logged on {holders}: {}", ago(record.age_ms), record.text)
            }));
        }
        lines.append(&mut self.events);
        lines.iter().map(|line| printable(line) + "\n").collect()
    }

    /// Adds a lane's earlier records, keeping the order of each lane.
    fn merge_earlier(&mut self, lane: &LaneRow) {
        let mut next = 0;
        for record in &lane.earlier {
            let is_same = |(known, _): &(RecordRow, _)| {
                (&known.origin, known.boot, known.seq) == (&record.origin, record.boot, record.seq)
            };
            let index = self.earlier.iter().position(is_same).unwrap_or_else(|| {
                self.earlier.insert(next, (record.clone(), Vec::new()));
                next
            });
            let (known, peers) = &mut self.earlier[index];
            if known.possible {
                known.clone_from(record);
            }
            peers.push(lane.peer.clone());
            next = index + 1;
        }
    }
}

impl PeerState {
    /// Passes the time, event and description of each new line to `line`.
    fn update(&mut self, lane: &LaneRow, mut line: impl FnMut(&str, &str, &str)) {
        if std::mem::replace(&mut self.problem, problem(lane)) != self.problem {
            let (word, explanation) = self.problem.unwrap_or(("ok", "it is tracing"));
            line("", word, explanation);
            self.owes_copy = self.problem.is_none();
        }
        if let Some(copy) = lane.copy.as_ref().filter(|_| self.owes_copy && !lane.searching) {
            self.owes_copy = false;
            line("", &copy.state, &copy.text);
        }
        if lane.interrupted {
            self.previous_us = None;
            line("", "interrupted", "its filter expired or it restarted; events may be missing");
        }
        if lane.lost > 0 {
            self.previous_us = None;
            line(
                "",
                "lost",
                &format!("{} events were overwritten before they were read", lane.lost),
            );
        }
        for event in &lane.events {
            let previous = self.previous_us.replace(event.at_us);
            let gap = previous.map(|previous| gap(event.at_us.saturating_sub(previous)));
            let time = if event.earlier { Some(ago(event.age_ms)) } else { gap };
            line(time.as_deref().unwrap_or("-"), &event.event, &event.text);
        }
    }
}

fn gap(micros: u64) -> String {
    let (thousandths, unit) =
        if micros < 1_000_000 { (micros, "ms") } else { (micros / 1_000, "s") };
    format!("+{}.{:03} {unit}", thousandths / 1_000, thousandths % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::types::trace::{CopyRow, TraceEventRow};

    fn lane(peer: &str, events: &[(u64, &str)]) -> LaneRow {
        let row = |&(at_us, event): &(u64, &str)| TraceEventRow {
            at_us,
            event: event.to_owned(),
            text: "key b/1".to_owned(),
            ..TraceEventRow::default()
        };
        let events = events.iter().map(row).collect();
        LaneRow { peer: peer.to_owned(), report: Report::Ok, events, ..LaneRow::default() }
    }

    /// Returns the lines for a response, with single spaces between their columns.
    fn lines(screen: &mut Screen, lanes: Vec<LaneRow>) -> Vec<String> {
        let is_due = !lanes.iter().any(|lane| lane.searching);
        let text = screen.update(&TraceDocument { lanes, ..TraceDocument::default() }, is_due);
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    fn begun() -> Screen {
        Screen { has_begun: true, ..Screen::default() }
    }

    #[test]
    fn trace_begins_with_one_line_per_peer_once_every_search_has_ended() {
        let copy =
            CopyRow { state: "cached".into(), text: "for 1.0s".into(), ..CopyRow::default() };
        let lanes = |searching, events| {
            vec![
                LaneRow { copy: Some(copy.clone()), searching, ..lane("a", events) },
                LaneRow { copy: Some(copy.clone()), full: true, ..lane("b", &[]) },
                LaneRow { report: Report::Silent, ..lane("c", &[]) },
                LaneRow { report: Report::Unsupported, ..lane("d", &[]) },
            ]
        };
        let mut screen = Screen::default();
        assert!(lines(&mut screen, lanes(true, &[(70, "apply")])).is_empty());
        let expected = [
            "a cached for 1.0s",
            "b cached for 1.0s",
            "c silent it does not answer; run `weft doctor`",
            "d unsupported it runs a release that cannot trace; upgrade it",
            "a - apply key b/1",
            "b full it traces too many keys; stop a trace",
        ];
        assert_eq!(lines(&mut screen, lanes(false, &[])), expected);
        assert!(lines(&mut screen, lanes(false, &[])).is_empty());

        let back =
            |searching| vec![LaneRow { copy: Some(copy.clone()), searching, ..lane("c", &[]) }];
        assert_eq!(lines(&mut screen, back(true)), ["c ok it is tracing"]);
        assert_eq!(lines(&mut screen, back(false)), ["c cached for 1.0s"]);
        assert!(lines(&mut screen, back(false)).is_empty());
    }

    #[test]
    fn trace_ages_have_two_units() {
        let ages = [99, 59_999, 60_000, 3_599_999, 90_060_000];
        let expected = ["0.0s ago", "59.9s ago", "1m00s ago", "59m59s ago", "25h01m ago"];
        assert_eq!(ages.map(ago), expected);
    }

    #[test]
    fn trace_times_are_gaps_within_one_peer() {
        let mut screen = begun();
        let lanes =
            vec![lane("a", &[(70, "apply")]), lane("b", &[(900, "publish"), (912, "send")])];
        let expected = ["b - publish key b/1", "b +0.012 ms send key b/1", "a - apply key b/1"];
        assert_eq!(lines(&mut screen, lanes), expected);
        let overflowed = LaneRow { lost: 3, ..lane("b", &[(5_000, "send")]) };
        let expected = [
            "a +2.500 s apply key b/1",
            "b lost 3 events were overwritten before they were read",
            "b - send key b/1",
        ];
        assert_eq!(
            lines(&mut screen, vec![lane("a", &[(2_500_070, "apply")]), overflowed]),
            expected
        );
    }

    #[test]
    fn trace_lists_a_peer_when_its_state_changes() {
        let mut screen = begun();
        let mut words = |report, full| {
            let lines = lines(&mut screen, vec![LaneRow { report, full, ..lane("a", &[]) }]);
            lines.iter().filter_map(|line| line.split(' ').nth(1)).collect::<String>()
        };
        use Report::{Ok, Silent, Unsupported};
        let reports =
            [(Unsupported, false), (Unsupported, false), (Silent, false), (Ok, true), (Ok, false)];
        let expected = ["unsupported", "", "silent", "full", "ok"];
        assert_eq!(reports.map(|(report, full)| words(report, full)), expected);
    }

    #[test]
    fn trace_merges_earlier_records_once_every_search_has_ended() {
        let logged = |peer, seqs: &[u64]| {
            let record =
                |&seq: &u64| RecordRow { seq, text: format!("r{seq}"), ..RecordRow::default() };
            LaneRow { earlier: seqs.iter().map(record).collect(), ..lane(peer, &[]) }
        };
        let (mut screen, searching) = (begun(), LaneRow { searching: true, ..lane("b", &[]) });
        assert!(lines(&mut screen, vec![logged("a", &[1, 3]), searching]).is_empty());
        let expected = [
            "0.0s ago, logged on a, b: r1",
            "0.0s ago, logged on b: r2",
            "0.0s ago, logged on a, b: r3",
        ];
        assert_eq!(lines(&mut screen, vec![logged("a", &[]), logged("b", &[1, 2, 3])]), expected);
    }
}
