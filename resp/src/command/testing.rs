//! Runs data commands against a keyspace without a mesh.

use std::time::Duration;

use super::{Context, Effects, Error, execute, find};
use crate::acl::Permissions;
use crate::config::Config;
use crate::keyspace::{Keyspace, Packing};
use crate::protocol::{Parser, Protocol, Reply};

/// The Unix time at which every session starts.
pub(crate) const START_MS: i64 = 1_750_000_000_000;

pub(crate) struct Session {
    pub(crate) keys: Keyspace,
    pub(crate) config: Config,
    pub(crate) permissions: Permissions,
    /// Those of the last command.
    pub(crate) effects: Effects,
    protocol: Protocol,
    rng: fastrand::Rng,
    elapsed_ms: u64,
}

impl Session {
    pub(crate) fn new() -> Self {
        let mut session = Self {
            keys: Keyspace::new(1),
            config: Config::default(),
            permissions: Permissions::all(),
            effects: Effects::default(),
            protocol: Protocol::Resp2,
            rng: fastrand::Rng::with_seed(1),
            elapsed_ms: 0,
        };
        session.keys.packing = Packing::Always;
        session.advance_ms(0);
        session
    }

    pub(crate) const fn resp3(&mut self) {
        self.protocol = Protocol::Resp3;
    }

    pub(crate) const fn advance_ms(&mut self, millis: u64) {
        self.elapsed_ms += millis;
        let unix_ms = START_MS + self.elapsed_ms as i64;
        self.keys.set_time(Duration::from_millis(self.elapsed_ms), unix_ms);
    }

    /// Returns the keyspace events since the last call, as "event key".
    pub(crate) fn events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.keys.emitted)
    }

    /// Runs an inline command, and returns its reply with spaces in place of line ends.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let mut input = format!("{line}\r\n").into_bytes();
        let parsed = Parser::default().parse(&mut input, usize::MAX);
        let (_, args) = parsed.expect("a valid command").expect("a complete command");
        self.run_args(&args)
    }

    /// Runs each command and compares its reply.
    #[track_caller]
    pub(crate) fn check(&mut self, steps: &[(&str, &str)]) {
        for (line, expected) in steps {
            assert_eq!(self.run(line), *expected, "{line}");
        }
    }

    pub(crate) fn run_args(&mut self, args: &[&[u8]]) -> String {
        self.with_context(|cx| {
            let spec = find(args[0]).ok_or_else(|| Error::unknown_command(args))?;
            execute(cx, spec, args)
        })
    }

    /// Calls `run` as if it were a handler, and returns its reply.
    pub(crate) fn with_context(
        &mut self,
        run: impl FnOnce(&mut Context<'_>) -> Result<(), Error>,
    ) -> String {
        let mut reply = Reply::new(self.protocol);
        self.effects = Effects::default();
        let result = run(&mut Context {
            keys: &mut self.keys,
            reply: &mut reply,
            rng: &mut self.rng,
            permissions: &self.permissions,
            config: &self.config,
            subscribers: &|_, _| 0,
            clock: &Duration::default,
            effects: &mut self.effects,
        });
        if let Err(error) = result {
            reply.bytes.clear();
            reply.error(error.text());
        }
        String::from_utf8_lossy(&reply.bytes).replace("\r\n", " ").trim_end().to_owned()
    }
}
