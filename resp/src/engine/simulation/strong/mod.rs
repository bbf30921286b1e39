//! Strong databases, on agents that are also the voters. Database 1 is strong.

mod atomic;
mod commands;
mod faults;

use weft::sim::PeerAt;

use super::cluster::{Cluster, ConnectionId, Settings};
use super::value::Value;

const DB: usize = 1;

fn settings(voters: usize) -> Settings {
    let mut settings = Settings { voters, ..Settings::default() };
    settings.config.strong_databases[DB] = true;
    settings
}

impl Cluster {
    /// Starts agents, and waits until the group serves each of them.
    fn strong(seed: u64, agents: usize, settings: Settings) -> Self {
        let mut cluster = Self::new(seed, agents, settings);
        for agent in cluster.agents() {
            cluster.wait_for_group(agent);
        }
        cluster
    }

    /// Returns a connection on which a read has succeeded.
    fn wait_for_group(&mut self, agent: PeerAt) -> ConnectionId {
        let id = self.connect_strong(agent);
        let is_serving = (0..10).any(|_| self.ask(id, "EXISTS none") == Value::Integer(0));
        assert!(is_serving, "the group does not serve {agent:?}");
        id
    }

    fn connect_strong(&mut self, agent: PeerAt) -> ConnectionId {
        let id = self.connect(agent);
        assert_eq!(self.ask(id, &format!("SELECT {DB}")), "OK".into());
        id
    }

    #[track_caller]
    fn ask(&mut self, id: ConnectionId, command: &str) -> Value {
        self.send(id, command);
        self.reply(id)
    }

    /// Runs each command, and checks that its reply starts with the expected text.
    #[track_caller]
    fn check(&mut self, id: ConnectionId, cases: &[(&str, &str)]) {
        for (command, expected) in cases {
            let reply = render(&self.ask(id, command));
            assert!(reply.starts_with(expected), "{command:.80}: got {reply}, not {expected}");
        }
    }
}

fn render(value: &Value) -> String {
    match value {
        Value::Null => "nil".to_owned(),
        Value::Integer(number) => number.to_string(),
        Value::Text(text) | Value::Error(text) => text.clone(),
        Value::Array(items) | Value::Push(items) => {
            format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" "))
        }
    }
}
