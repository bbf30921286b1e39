//! `weft redis import` and `weft redis export`, with real servers.

mod access;
mod contents;
mod memory;

use std::process::Command;

use redis::Connection;
use serde_json::Value;
use weft_test_support::servers::Server;

use super::{addr, connect, connect_to, resp_agent, run, start_one};
use crate::agents::Agent;
use crate::support::WEFT;

/// A Redis server and an agent, with a connection to each.
struct Sides {
    server: Server,
    url: String,
    redis: Connection,
    agent: Agent,
    weft: Connection,
    /// The environment of the command.
    env: Vec<(&'static str, String)>,
}

struct Outcome {
    summary: Value,
    errors: String,
}

impl Sides {
    fn start(program: &str) -> Self {
        Self::beside(program, start_one(resp_agent("a")))
    }

    fn beside(program: &str, agent: Agent) -> Self {
        let flags = ["--bind", "127.0.0.1", "--port", "{port}", "--save", "", "--unixsocket", "0"];
        let server = Server::start(program, &flags);
        let url = format!("redis://{}", server.addr());
        let (redis, weft) = (connect_to(&url).expect("connect"), connect(&agent));
        Self { server, url, redis, agent, weft, env: Vec::new() }
    }

    /// Runs the command, and checks its exit code.
    #[track_caller]
    fn copy(&self, direction: &str, url: &str, code: i32) -> Outcome {
        let mut command = Command::new(WEFT);
        command.args(["redis", direction, url, "--resp", &addr(&self.agent), "-o", "json"]);
        let output = command.env_clear().envs(self.env.clone()).output().expect("run the binary");
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{direction} {url}: {errors:.2000}");
        Outcome { summary: serde_json::from_slice(&output.stdout).unwrap_or_default(), errors }
    }

    #[track_caller]
    fn import(&self, code: i32) -> Outcome {
        self.copy("import", &self.url, code)
    }
}

impl Outcome {
    #[track_caller]
    fn assert_one_line(&self, part: &str) {
        let errors = &self.errors;
        assert!(errors.contains(part) && errors.lines().count() == 1, "{errors:.2000}");
    }
}

/// Runs commands that are separated by `;`, once for each number up to `count` in place of `#`.
fn repeat(connection: &mut Connection, count: usize, commands: &str) {
    let mut all = redis::pipe();
    for number in 1..=count {
        for line in commands.replace('#', &number.to_string()).split(';') {
            all.add_command(redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).take());
        }
    }
    all.exec(connection).expect("valid commands");
}

fn figure(connection: &mut Connection, name: &str) -> usize {
    run::<redis::InfoDict>(connection, "INFO").get(name).expect("a field of INFO")
}
