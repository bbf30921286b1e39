//! `weft top` in a pseudo-terminal, and its plain relatives `status --all` and `caches`.

use serde_json::{Value, json};
use vt100::{Color, Screen};
use weft::status::{Finding, Severity};
use weft_test_support::ports;

use super::client_errors::{EXIT_AGENT, assert_exit, run_client, text};
use super::commands::mock;
use super::{peer, start};
use crate::agents::{Agent, AgentSpec};
use crate::pty::Pty;
use crate::support::{loopback_agent, wait_for_agreement, weft};

const UP: &str = "\x1b[A";
const DOWN: &str = "\x1b[B";
const END: &str = "\x1b[F";
const SHIFT_TAB: &str = "\x1b[Z";
const EXIT_INTERRUPTED: i32 = 130;

/// Returns a cluster name that only the current test uses, because agents keep contacting the ports
/// of killed members.
fn cluster() -> String {
    format!("top-{}-{:?}", std::process::id(), std::thread::current().id())
}

fn agent(name: &str) -> AgentSpec {
    loopback_agent(name).with("--cluster", cluster())
}

fn mesh(names: &[&str]) -> Vec<Agent> {
    let mut agents = vec![Agent::start(agent(names[0]).with("--replicated", "carts"))];
    for name in &names[1..] {
        agents.push(Agent::start(agent(name).with("--seed", agents[0].mesh())));
    }
    wait_for_agreement(&agents);
    agents
}

fn top(agent: &Agent, env: &[(&str, &str)]) -> Pty {
    Pty::spawn(&["top", "--agent", &agent.http().to_string()], env)
}

fn stdout(agent: &Agent, args: &[&str]) -> String {
    let output = run_client(agent, args);
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout)
}

fn document(agent: &Agent, args: &[&str]) -> Value {
    serde_json::from_str(&stdout(agent, &[args, &["-o", "json"]].concat())).expect("JSON")
}

/// Returns the last letters of the peers' names in the visible rows, from top to bottom.
fn order(screen: &str) -> String {
    let rows = screen.lines().skip_while(|line| !line.starts_with("NAME"));
    rows.filter_map(|line| line.strip_prefix("web-")?.chars().next()).collect()
}

/// Returns the text that has the colour `wanted`.
fn coloured(screen: &Screen, wanted: impl Fn(Color) -> bool) -> String {
    let (rows, columns) = screen.size();
    let cells = (0..rows.get())
        .flat_map(|row| (0..columns.get()).filter_map(move |col| screen.cell(row, col)));
    cells.filter(|cell| wanted(cell.fgcolor())).map(vt100::Cell::contents).collect()
}

#[test]
fn top_keys_switch_sort_filter_and_scroll() {
    let agents = mesh(&["web-a", "web-b", "web-q"]);
    stdout(&agents[0], &["set", "-n", "carts", "k", "v"]);
    let top = top(&agents[0], &[]);
    let screen =
        top.shows(&["3 of 3", "Worst staleness", "web-a (this) alive ok", "web-q alive ok"]);
    assert!(screen.alternate_screen());

    top.press("\t");
    top.shows(&["NAMESPACE", "\ncarts "]);
    top.press("\t");
    top.shows(&["No links to other regions"]);
    top.press(&format!("{SHIFT_TAB}{SHIFT_TAB}sr"));
    top.wait_for(|screen| screen.contains("NAME▼") && order(screen) == "qba");
    // While typing, `q` is part of the filter.
    top.press("/B-q");
    top.wait_for(|screen| order(screen) == "q");
    top.press("x\r");
    top.shows(&["No rows match the filter"]);
    top.press("\x1b");
    top.wait_for(|screen| order(screen) == "qba");

    top.resize(40, 5);
    top.wait_for(|screen| screen.contains("1-2 of 3") && order(screen) == "qb");
    top.press(END);
    top.wait_for(|screen| screen.contains("2-3 of 3") && order(screen) == "ba");
    top.press(&format!("{DOWN}{DOWN}{UP}"));
    top.wait_for(|screen| order(screen) == "qb");
    top.resize(160, 50);
    top.shows(&["ADDRESS", &agents[2].mesh().to_string()]);
    top.press("q");
    assert_eq!(top.exit_code(), Some(0));
}

#[test]
fn killed_peer_keeps_its_row_in_top_and_status() {
    const NAME: &str = "<b>$(id)'";
    let mut agents = mesh(&["a", NAME]);
    let (top, plain) = (top(&agents[0], &[]), top(&agents[0], &[("NO_COLOR", "1")]));
    top.shows(&["2 of 2", &format!("{NAME} alive ok")]);
    agents.remove(1).kill();
    let expected = ["Degraded: ", "1 of 2", &format!("\n{NAME} down"), " silent "];
    assert!(coloured(&top.shows(&expected), |colour| colour == Color::Idx(1)).starts_with("down"));
    let plain = plain.shows(&expected);
    assert_eq!(coloured(&plain, |colour| colour != Color::Default), "");
    // Crossterm honours NO_COLOR too, but in a way that resets bold text.
    assert!(plain.cell(1, 0).unwrap().bold());

    let agent = &agents[0];
    let remedy = r"weft forget '<b>$(id)'\'''";
    for args in [&["top"][..], &["status", "--all"]] {
        let output = stdout(agent, args);
        let row = output.lines().find(|line| line.starts_with(NAME)).expect("a row");
        assert!(row.contains(" down ") && row.contains(" silent "), "{output}");
        assert!(output.starts_with("Degraded: ") && output.contains(remedy), "{output}");
        assert!(!output.contains('\x1b'), "{output:?}");
        let row = &document(agent, args)["peers"][0];
        assert_eq!([&row["name"], &row["state"], &row["report"]], [NAME, "down", "silent"]);
    }
    let status = stdout(agent, &["status"]);
    assert!(status.contains(&format!("\nwarning       {NAME} is down; ")), "{status}");

    let caches = run_client(agent, &["caches"]);
    assert_exit(&caches, 0, &[&format!("omit {NAME} (silent)")]);
    assert!(text(&caches.stdout).contains("\ncarts      replicated      1  "), "{caches:?}");
    let caches = document(agent, &["caches"]);
    assert_eq!(caches["caches"][0]["namespace"], "carts");
    assert_eq!(caches["omitted"], json!([{"name": NAME, "report": "silent"}]));
}

#[tokio::test]
async fn top_shows_untrusted_text_of_an_embedded_peer_as_text() {
    const TEXT: &str = "\x1b[2J\u{202e}\u{200b}";
    const ESCAPED: &str = r"\u{1b}[2J\u{202e}\u{200b}";
    let agent = Agent::start(agent("a"));
    let mesh = start(peer(&cluster(), "embedded").seed(agent.mesh().to_string())).await;
    let _cache = mesh.cache::<u32>("<i>\"$x\"").unwrap();
    // Namespaces are validated when they are opened, but a peer can report anything.
    let _annotation = mesh.inspector().annotate(|summary| {
        summary.findings.push(Finding::new(
            "code",
            Severity::Critical,
            format!("日本{TEXT}"),
            TEXT,
        ));
        summary.caches.extend(summary.caches.first().cloned().map(|mut cache| {
            TEXT.clone_into(&mut cache.namespace);
            cache
        }));
    });
    let top = top(&agent, &[]);
    top.shows(&[&format!("Unhealthy: on embedded, 日本{ESCAPED}"), "\nembedded alive ok"]);
    top.press("\t");
    top.shows(&[&format!("\n{ESCAPED} "), "\n<i>\"$x\" "]);
    top.press("\t\t");
    top.shows(&[&format!("Remedy: {ESCAPED}")]);
    for command in ["top", "caches"] {
        let output = stdout(&agent, &[command]);
        assert!(output.contains(&format!("\n{ESCAPED} ")), "{output:?}");
        assert!(
            !output.contains(|c: char| TEXT.contains(c) && !c.is_ascii_graphic()),
            "{output:?}"
        );
    }
}

#[test]
fn top_survives_a_stalled_or_restarted_agent() {
    let agent = Agent::start(agent("a").with("--http", ports::reserve()));
    let address = agent.http().to_string();
    // The request to the stalled agent outlasts the test, so the keys cannot be waiting for it.
    let top = Pty::spawn(&["top", "--agent", &address, "--timeout", "10m"], &[]);
    top.shows(&["a (this) alive"]);
    agent.pause();
    top.shows(&["Reconnecting: data is ", "s old", "a (this) alive"]);
    top.press("\t");
    top.shows(&["No caches"]);
    top.press(SHIFT_TAB);

    let spec = agent.kill();
    top.shows(&["Reconnecting", &format!("no response from the agent at http://{address}")]);
    let agent = Agent::start(spec.with("--name", "b"));
    top.wait_for(|screen| screen.contains("b (this) alive") && !screen.contains("Reconnecting"));
    agent.pause();
    top.shows(&["Reconnecting"]);
    top.press("\x03");
    assert_eq!(top.exit_code(), Some(0));
}

#[test]
fn top_restores_the_terminal_on_signals_and_leaves_it_alone_with_once() {
    let agent = Agent::start(agent("a"));
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT] {
        let top = top(&agent, &[]);
        assert!(top.shows(&["q quit"]).alternate_screen());
        top.signal(signal);
        assert_eq!(top.exit_code(), Some(EXIT_INTERRUPTED));
    }
    let once = Pty::spawn(&["top", "--once", "--agent", &agent.http().to_string()], &[]);
    for plain in [once, top(&agent, &[("TERM", "dumb")])] {
        assert!(!plain.shows(&["Live peers 1 of 1", "a (this) alive"]).alternate_screen());
        assert_eq!(plain.exit_code(), Some(0));
    }
}

#[cfg(feature = "strong")]
#[test]
fn top_shows_leaders_and_region_links() {
    let dir = tempfile::tempdir().unwrap();
    let spec = agent("a").with("--voters", "a").with("--strong-dir", dir.path().display());
    let spec = spec.with("--resp", "127.0.0.1:0").with("--region", "eu").with("--link", "us");
    let spec = spec.with("--gateway", "127.0.0.1:0").with("--carry", "users");
    let agent = Agent::start(spec.env([
        ("WEFT_SEPARATE_REGIONS".into(), "true".into()),
        ("WEFT_LINK_KEY".into(), "02".repeat(32)),
    ]));
    let top = top(&agent, &[]);
    top.shows(&["Raft leader a, Redis leader a"]);
    top.press("\t\t");
    top.shows(&["\nus disconnected"]);
    top.press("\t");
    top.shows(&["\nraft a leader 0B, applied ", "\nredis a leader 0B of 256MiB, commands 0"]);
}

#[test]
fn top_and_its_relatives_report_a_wrong_path() {
    for args in [&["top"][..], &["status", "--all"], &["caches"]] {
        mock(404, &json!({"error": "no such path"}), |addr| {
            let output = weft(&[args, &["--agent", addr]].concat());
            assert_exit(&output, EXIT_AGENT, &["404: no such path"]);
        });
    }
}
