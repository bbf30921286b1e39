//! `weft trace`: follows one key's invalidations on every peer.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use super::client::ConnectionArgs;
use super::exit::{EXIT_CODES_HELP, Failure, USAGE};
use super::namespace::NamespaceArg;
use super::output::{self, Format, PipeState, printable};
use crate::http::check_key_length;
use crate::http::types::Report;
use crate::http::types::trace::{LaneRow, RecordRow, TraceDocument, TraceRequest};

/// Each request also renews the filters.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Peers have few filters, so this command's one expires soon after it exits.
const FILTER_TTL_MS: u64 = 10_000;
/// How long `--for` is extended while peers search their logs for earlier records.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of peers named in a line about an earlier record.
const NAMED_PEERS_MAX: usize = 8;

/// Follow one key's invalidations on every peer.
///
/// Prints where a record for the key is published, sent and applied (direct, relayed, or repaired
/// from another peer), along with flushes, refused fills and overtaken writes. Tag, prefix, pattern
/// and namespace invalidations are included if they cover the key. Reasons are shown, and values
/// never are. Earlier records come from the peers' logs and have no times.
///
/// Each time is the gap since the previous event of the same peer, on that peer's clock. Neither
/// the times nor the order of lines show latency between peers: use `weft rtt` for that.
///
/// Runs until Ctrl-C or --for. Peers that are silent or run an older release are listed. With
/// --output json, each line is a response of POST /v1/trace that has something new.
///
/// Exits 4 if no peer traces the key.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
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
    /// With 0s, prints the earlier records and any buffered events.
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
            output::diagnostic(&heading(&document));
        }
        let has_earlier = document.lanes.iter().any(|lane| !lane.earlier.is_empty());
        let lines = screen.update(&document, is_last);
        let text = match format {
            Format::Table => lines,
            Format::Json if is_first || has_earlier || !lines.is_empty() => {
                format!("{}\n", response.document)
            }
            Format::Json => String::new(),
        };
        let is_closed = output::print_as(format, &text)? == PipeState::Closed;
        has_traced |= document.lanes.iter().any(|lane| problem(lane).is_none());
        let may_trace = !is_last && document.lanes.iter().any(|it| it.report == Report::Pending);
        if !has_traced && !may_trace {
            let problem = "no peer traces the key; stop other traces, or run `weft doctor`";
            return Err(Failure::new(super::exit::AGENT, problem.to_owned()));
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
        "tracing on {tracing} of {} peers; each time is the gap since the same peer's previous \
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

/// Turns successive responses into lines of text.
#[derive(Default)]
struct Screen {
    peers: BTreeMap<String, PeerState>,
    /// The earlier records that have not been printed, each with the peers that have logged it.
    earlier: Vec<(RecordRow, Vec<String>)>,
}

#[derive(Default)]
struct PeerState {
    problem: Option<(&'static str, &'static str)>,
    /// The time of the peer's latest event.
    previous_us: Option<u64>,
}

impl Screen {
    fn update(&mut self, document: &TraceDocument, is_last: bool) -> String {
        let mut lanes: Vec<_> = document.lanes.iter().collect();
        self.peers.retain(|name, _| lanes.iter().any(|lane| lane.peer == *name));
        lanes.iter().for_each(|lane| self.merge_earlier(lane));
        let mut lines = Vec::new();
        if is_last || !lanes.iter().any(|lane| lane.searching) {
            lines.extend(self.earlier.drain(..).map(|(record, peers)| {
                let mut holders = peers.join(", ");
                if peers.len() > NAMED_PEERS_MAX {
                    holders = format!("{} peers", peers.len());
                }
                format!("earlier, logged on {holders}: {}", record.text)
            }));
        }
        // Show a publisher before its receivers.
        lanes.sort_by_key(|lane| !lane.events.iter().any(|event| event.event == "publish"));
        let width = lanes.iter().map(|lane| lane.peer.len()).max().unwrap_or_default();
        for lane in lanes {
            let state = self.peers.entry(lane.peer.clone()).or_default();
            state.update(lane, |gap, event, text| {
                lines.push(format!("{:width$}  {gap:>12}  {event:<15}  {text}", lane.peer));
            });
        }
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
            line(gap.as_deref().unwrap_or("-"), &event.event, &event.text);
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
    use crate::http::types::trace::TraceEventRow;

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
        let text = screen.update(&TraceDocument { lanes, ..TraceDocument::default() }, false);
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn trace_times_are_gaps_within_one_peer() {
        let mut screen = Screen::default();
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
        let mut screen = Screen::default();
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
        let (mut screen, searching) =
            (Screen::default(), LaneRow { searching: true, ..lane("b", &[]) });
        assert!(lines(&mut screen, vec![logged("a", &[1, 3]), searching]).is_empty());
        let expected = [
            "earlier, logged on a, b: r1",
            "earlier, logged on b: r2",
            "earlier, logged on a, b: r3",
        ];
        assert_eq!(lines(&mut screen, vec![logged("a", &[]), logged("b", &[1, 2, 3])]), expected);
    }
}
