//! Tests of the layout and the keys, on a fixed document. `tests/process` drives the real command.

use std::collections::BTreeMap;

use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::KeyCode;
use weft::inspect::RoleSummary;
use weft::status::{Finding, Severity};
use weft::text::is_invisible;

use super::*;
use crate::http::types::{
    CacheRow, EventRow, FleetFinding, LinkRow, PeerFigures, PeerRow, Report, Totals,
};

const NOW_MS: u64 = 1_000_000;

/// Returns 50 peers, of which `web-07` is down and `web-09` runs an older release.
fn fleet() -> FleetDocument {
    let peer = |n: u64| PeerRow {
        name: format!("web-{n:02}"),
        addr: ([10, 0, 0, 1], 7946).into(),
        zone: "a".to_owned(),
        state: if n == 7 { "down" } else { "alive" }.to_owned(),
        state_at_ms: Some(NOW_MS - 12_000),
        is_self: n == 0,
        version: Some("1.0.0".to_owned()),
        round_trip_us: Some(100 * n),
        report: match n {
            7 => Report::Silent,
            9 => Report::Unsupported,
            _ => Report::Ok,
        },
        figures: (n != 9).then(|| PeerFigures {
            at_ms: NOW_MS - 20_000,
            staleness_ms: Some(25 * n),
            missing: BTreeMap::from([("a".to_owned(), u64::MAX), ("b".to_owned(), n)]),
            ..PeerFigures::default()
        }),
    };
    let now = Totals { at_ms: NOW_MS, peers_live: 49, ..Totals::default() };
    let peers = (0..50).map(peer).collect();
    FleetDocument { now, history: vec![now], peers, ..FleetDocument::default() }
}

/// Returns a fleet with `text` in every field that another peer can choose.
fn fleet_with(text: &str) -> FleetDocument {
    let text = || text.to_owned();
    let mut fleet = FleetDocument {
        cluster: text(),
        region: text(),
        served_by: text(),
        verdict: text(),
        caches: vec![CacheRow { namespace: text(), ..CacheRow::default() }],
        regions: vec![LinkRow { region: text(), trouble: Some(text()), ..LinkRow::default() }],
        events: vec![EventRow { at_ms: u64::MAX, peer: text(), kind: text(), count: 1 }],
        ..fleet()
    };
    let finding = Finding::new(&text(), Severity::Critical, text(), text()).about(text());
    fleet.findings = vec![FleetFinding { finding, reported_by: vec![text(); 5] }; 4];
    fleet.peers.truncate(2);
    let peer = &mut fleet.peers[0];
    (peer.name, peer.zone, peer.state, peer.version) = (text(), text(), text(), Some(text()));
    let roles = vec![RoleSummary::new("redis", "leader", &[(&text(), 1)])];
    peer.figures = Some(PeerFigures { roles, ..PeerFigures::default() });
    fleet
}

fn screen(state: &mut State, width: u16, height: u16, now: Instant) -> Vec<String> {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("infallible");
    let draw = |frame: &mut ratatui::Frame<'_>| {
        screen::draw(frame, state, Theme { has_colour: true }, now);
    };
    let buffer = terminal.draw(draw).expect("infallible").buffer;
    (0..height).map(|y| (0..width).map(|x| buffer[(x, y)].symbol()).collect()).collect()
}

/// Presses `keys`, and returns the visible rows of an 80×24 screen with single spaces.
fn rows_after(state: &mut State, now: Instant, keys: &[KeyCode]) -> Vec<String> {
    for &key in keys {
        screen(state, 80, 24, now);
        assert!(state.handle_key(key.into()).is_continue());
    }
    let rows = screen(state, 80, 24, now).into_iter().filter(|line| line.starts_with("web-"));
    rows.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn scrolling_reaches_every_peer_and_stops_at_the_ends() {
    let now = Instant::now();
    let mut state = State::new(fleet(), now);
    let mut first = |keys: &[KeyCode]| rows_after(&mut state, now, keys)[0][..6].to_owned();
    assert_eq!(first(&[KeyCode::Up, KeyCode::Down]), "web-01");
    assert_eq!(first(&[KeyCode::PageDown]), "web-16");
    assert_eq!(first(&[KeyCode::End, KeyCode::Down, KeyCode::Up]), "web-34");
    assert_eq!(first(&[KeyCode::Home]), "web-00");
    assert!(rows_after(&mut state, now, &[KeyCode::End])[14].starts_with("web-49"));
    assert!(screen(&mut state, 80, 24, now)[23].ends_with("36-50 of 50"));
}

#[test]
fn sorting_uses_values_and_keeps_unknown_ones_last() {
    let now = Instant::now();
    let mut state = State::new(fleet(), now);
    let by_state = rows_after(&mut state, now, &[KeyCode::Char('s'); 2]);
    assert!(by_state[0].starts_with("web-07 down 12s silent 20s - - -"), "{by_state:#?}");
    let by_staleness = rows_after(&mut state, now, &[KeyCode::Char('s'); 4]);
    assert!(by_staleness[0].starts_with("web-49"), "{by_staleness:#?}");
    let reversed = rows_after(&mut state, now, &[KeyCode::Char('r'), KeyCode::End]);
    let last: Vec<&str> = reversed[12..].iter().map(|row| &row[..6]).collect();
    assert_eq!(last, ["web-49", "web-07", "web-09"]);
}

#[test]
fn stale_data_shows_its_age_in_place_of_the_verdict() {
    let now = Instant::now();
    let mut state = State::new(FleetDocument { verdict: "Healthy".to_owned(), ..fleet() }, now);
    assert!(screen(&mut state, 80, 24, now)[1].starts_with("Healthy"));
    let later = screen(&mut state, 80, 24, now + Duration::from_secs(12));
    assert!(later[1].starts_with("Reconnecting: data is 12s old (was healthy)"), "{later:#?}");
}

#[test]
fn untrusted_text_is_escaped_in_every_table() {
    let (now, fleet) = (Instant::now(), fleet_with("<\u{1b}[2J\u{202e}\u{200b}\n>"));
    let plain = fleet::render_all(&fleet) + &fleet::render_peers(&fleet);
    assert!(!plain.replace('\n', "").contains(is_invisible), "{plain:?}");
    let mut state = State::new(fleet, now);
    for tab in 0..state::TABS.len() {
        state.tab = tab;
        let text = screen(&mut state, 300, 40, now).concat() + &plain;
        // Ratatui drops invisible characters, so check that each occurrence is complete.
        let escaped = text.matches(r"<\u{1b}[2J\u{202e}\u{200b}\n>").count();
        assert_eq!(text.matches('<').count(), escaped, "{text}");
    }
}

#[test]
fn every_window_size_shows_the_verdict_and_no_connection_problem() {
    let now = Instant::now();
    let mut state = State::new(fleet_with(&"X日本e\u{301} ".repeat(40)), now);
    for tab in 0..state::TABS.len() {
        state.tab = tab;
        for width in [0, 1, 2, 3, 11, 40, 76, 250] {
            for height in [0, 1, 2, 4, 8, 11, 18, 70] {
                let lines = screen(&mut state, width, height, now);
                let has_verdict = lines.iter().take(3).any(|line| line.starts_with('X'));
                assert_eq!(has_verdict, width > 1 && height > 0, "{lines:#?}");
                assert!(!lines.concat().contains("agent"), "{lines:#?}");
            }
        }
    }
}

#[test]
fn leader_that_falls_silent_becomes_unknown() {
    let mut fleet = fleet_with("a");
    assert_eq!(fleet::tables::leaders(&fleet), "Redis leader a");
    fleet.peers[0].report = Report::Silent;
    assert_eq!(fleet::tables::leaders(&fleet), "Redis leader unknown");
}

#[test]
fn wrap_breaks_at_spaces_and_splits_long_words() {
    assert_eq!(table::wrap("ab cd efghijk 日本語", 5), ["ab cd", "efghi", "jk", "日本", "語"]);
}
