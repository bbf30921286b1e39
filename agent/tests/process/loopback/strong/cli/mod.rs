//! The commands of strong mode, run against agent processes.

mod elections;
mod locks;
mod outages;
mod supervision;
mod values;
mod voters;

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

use serde_json::Value;
use weft_test_support::wait_until;

use super::{voter, wait_until_healthy};
use crate::agents::{self, Agent};
use crate::support::{TIMEOUT, WEFT};

/// More lines than any command in these tests prints.
const LINES_MAX: usize = 256;

/// Starts a group with the single voter `a`.
fn one_voter(dir: &Path) -> Agent {
    let agent = Agent::start(voter("a", "a", dir));
    wait_until_healthy(&agent);
    agent
}

/// Returns a command whose `weft` processes contact the agent at `address`.
fn command(program: &str, address: impl ToString) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").expect("PATH is set"));
    command.env("WEFT", WEFT).env("WEFT_AGENT", address.to_string());
    command.env("WEFT_TIMEOUT", format!("{}s", TIMEOUT.as_secs() / 2));
    command
}

/// Starts `weft` with the space-separated `args`.
fn start(agent: &Agent, args: &str) -> Running {
    Running::start(command(WEFT, agent.http()).args(args.split(' ')))
}

/// Starts `weft ARGS -- sh -c SCRIPT`.
fn start_script(agent: &Agent, args: &str, script: &str) -> Running {
    let mut command = command(WEFT, agent.http());
    Running::start(command.args(args.split(' ')).args(["--", "sh", "-c", script]))
}

fn run(agent: &Agent, args: &str) -> Finished {
    start(agent, args).finish()
}

/// Runs a command that must succeed, and returns its JSON output.
fn json(agent: &Agent, args: &str) -> Value {
    let stdout = run(agent, &format!("{args} --output json")).succeeds();
    serde_json::from_str(&stdout).expect("the output is JSON")
}

/// A process, which is killed on drop.
struct Running {
    child: Child,
    stdout: Receiver<String>,
    stderr: Receiver<String>,
}

impl Running {
    fn start(command: &mut Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stdout = lines(child.stdout.take().expect("stdout is piped"));
        let stderr = lines(child.stderr.take().expect("stderr is piped"));
        Self { child, stdout, stderr }
    }

    fn write(&mut self, text: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin is piped");
        stdin.write_all(text.as_bytes()).expect("write to stdin");
    }

    /// Returns the next line of stdout.
    #[track_caller]
    fn line(&self) -> String {
        let Ok(line) = self.stdout.recv_timeout(TIMEOUT) else {
            panic!("no output; stderr: {:?}", self.stderr.try_iter().collect::<Vec<_>>());
        };
        line
    }

    /// Asserts that the next line of stderr contains `text`.
    #[track_caller]
    fn reports(&self, text: &str) {
        let line = self.stderr.recv_timeout(TIMEOUT).expect("a line on stderr");
        assert!(line.contains(text), "{line}");
    }

    fn signal(&self, number: i32) {
        agents::signal(&self.child, number);
    }

    /// Closes stdin, and waits until the process has ended and its output is closed.
    fn finish(mut self) -> Finished {
        self.child.stdin = None;
        let (stdout, stderr) = (rest(&self.stdout), rest(&self.stderr));
        wait_until("the process ends", TIMEOUT, || matches!(self.child.try_wait(), Ok(Some(_))));
        Finished { code: self.child.wait().expect("the process has ended").code(), stdout, stderr }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The result of a process, with the output that had not been read yet.
#[derive(Debug)]
struct Finished {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Finished {
    /// Asserts success, and returns stdout.
    #[track_caller]
    fn succeeds(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Asserts the exit code and a part of stderr.
    #[track_caller]
    fn fails(self, code: i32, message: &str) -> Self {
        assert!(self.code == Some(code) && self.stderr.contains(message), "{self:?}");
        self
    }
}

fn lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = sync_channel(LINES_MAX);
    std::thread::spawn(move || {
        BufReader::new(pipe).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    lines
}

fn rest(lines: &Receiver<String>) -> String {
    let mut text = String::new();
    loop {
        match lines.recv_timeout(TIMEOUT) {
            Ok(line) => text += &format!("{line}\n"),
            Err(RecvTimeoutError::Disconnected) => return text,
            Err(RecvTimeoutError::Timeout) => panic!("the output is still open after: {text}"),
        }
    }
}
