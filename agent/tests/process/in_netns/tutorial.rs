//! Runs `docs/getting-started.md` as written. Its ports are fixed, so it gets its own host.
//!
//! `cargo run` stands for the prebuilt example here. `scripts/check-install.sh` builds the
//! tutorial's project outside the workspace.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use weft_test_support::wait_until;

use crate::netns::{Host, Net};
use crate::support::{TIMEOUT, WEFT};

const TUTORIAL: &str = include_str!("../../../../docs/getting-started.md");
const PROGRAM: &str = include_str!("../../../../examples/tutorial.rs");

/// Returns the language and the text of each code block.
fn blocks() -> impl Iterator<Item = (&'static str, &'static str)> {
    let code = TUTORIAL.split("```").skip(1).step_by(2);
    code.map(|block| block.split_once('\n').expect("a fence is a line"))
}

/// Returns a shell command on `host`, with the binaries under test on its path.
fn shell(host: &Host, directory: &Path, line: &str) -> Command {
    let bin = Path::new(WEFT).parent().expect("a directory").display();
    let path = std::env::var("PATH").expect("PATH is set");
    let mut command = host.command("sh");
    command.args(["-c", line]).current_dir(directory).stdin(Stdio::null());
    command.env_clear().env("PATH", format!("{bin}:{bin}/examples:{path}"));
    command
}

/// Masks what differs between runs: column widths, generations and round-trip times.
pub(super) fn masked(text: &str) -> Vec<Vec<&str>> {
    let varies = |word: &str| word == "-" || (word.len() > 2 && word.parse::<f64>().is_ok());
    let mask = |word| if varies(word) { "N" } else { word };
    text.lines().map(|line| line.split_whitespace().map(mask).collect()).collect()
}

#[test]
fn tutorial_shows_the_example_program() {
    let programs: Vec<_> = blocks().filter(|(language, _)| language.starts_with("rust")).collect();
    assert_eq!(programs, [("rust,no_run", PROGRAM)]);
}

#[test]
#[ignore = "needs root"]
fn tutorial_commands_print_the_documented_output() {
    let example = Path::new(WEFT).with_file_name("examples").join("tutorial");
    assert!(example.exists(), "build it first: cargo build --example tutorial");
    let net = Net::new(1);
    let directory = tempfile::tempdir().expect("a directory");
    let shell = |line: &str| shell(&net.hosts()[0], directory.path(), line);
    let mut servers: Vec<Child> = Vec::new();
    let mut readiness = Vec::new();
    let mut commands = 0;
    for (language, text) in blocks() {
        if let Some(copy) = text.trim().strip_prefix("cargo run -- ") {
            servers.push(shell(&format!("exec tutorial {copy}")).spawn().expect("a shell"));
            readiness.push(format!("curl -s 127.0.0.1:808{copy}"));
        } else if text.starts_with("weft agent ") {
            servers.push(shell(&format!("exec {text}")).spawn().expect("a shell"));
            readiness.push("weft wait --members 4 --ready".to_owned());
        }
        // Copies take their ports in the order in which they start.
        for check in readiness.drain(..) {
            wait_until(&check, TIMEOUT, || shell(&check).status().expect("a shell").success());
        }
        if language != "console" {
            continue;
        }
        for step in text.split("$ ").skip(1) {
            let (line, expected) = step.split_once('\n').expect("a line");
            // An invalidation may still be in flight, so a command is repeated until it matches.
            wait_until(step, TIMEOUT, || {
                let output = shell(line).output().expect("a shell");
                let printed = String::from_utf8_lossy(&output.stdout);
                eprint!("$ {line}\n{printed}");
                output.status.success() && masked(&printed) == masked(expected)
            });
            commands += 1;
        }
    }
    assert_eq!((servers.len(), commands), (4, TUTORIAL.matches("\n$ ").count()));
    for (server, signal) in servers.iter_mut().zip(["TERM", "INT", "TERM", "INT"]) {
        assert!(
            shell(&format!("kill -{signal} {}", server.id())).status().expect("a shell").success()
        );
        assert!(server.wait().expect("the server ends").success(), "SIG{signal} should be handled");
    }
}
