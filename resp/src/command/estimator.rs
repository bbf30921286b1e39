//! Finds what keys would cost an agent, by building them in a keyspace without a mesh.

use std::time::{Duration, SystemTime};

use super::{Context, Effects, execute, find};
use crate::acl::Permissions;
use crate::config::Config;
use crate::keyspace::{Keyspace, Packing};
use crate::protocol::Reply;

/// Serves `weft redis import`, and is not part of the public API.
pub struct Estimator {
    keys: Keyspace,
    config: Config,
    permissions: Permissions,
}

impl Estimator {
    /// `is_packing` says whether the agents pack new collections.
    pub fn new(is_packing: bool, now: SystemTime) -> Self {
        let mut keys = Keyspace::new(0);
        keys.packing = if is_packing { Packing::Always } else { Packing::Never };
        keys.value_bytes_max = weft::extension::MESSAGE_BYTES_MAX;
        let unix_time = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        keys.set_time(Duration::ZERO, unix_time.as_millis() as i64);
        let config = Config { max_memory: None, ..Config::default() };
        Self { keys, config, permissions: Permissions::all() }
    }

    /// Runs a data command. One that fails adds nothing, as on an agent.
    pub fn run(&mut self, args: &[&[u8]]) {
        let Some(spec) = args.first().and_then(|name| find(name)) else { return };
        let mut cx = Context {
            keys: &mut self.keys,
            reply: &mut Reply::default(),
            rng: &mut fastrand::Rng::with_seed(0),
            permissions: &self.permissions,
            config: &self.config,
            subscribers: &|_, _| 0,
            clock: &Duration::default,
            effects: &mut Effects::default(),
        };
        drop(execute(&mut cx, spec, args));
        drop(self.keys.take_journal());
        drop(std::mem::take(self.keys.touched()));
    }

    /// Deletes a key, and returns the bytes that it counted towards `maxmemory`.
    pub fn take(&mut self, key: &[u8]) -> usize {
        let bytes = self.keys.memory_usage(key).unwrap_or(0);
        self.run(&[b"DEL", key]);
        bytes
    }
}
