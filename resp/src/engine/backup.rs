//! `SYNC` and `REPLCONF`, as far as `redis-cli --rdb` needs them.
//!
//! The file is produced as the client reads it. It has each key as of some moment of the transfer.

use std::mem::take;

use super::client::{Activity, ClientId};
use super::{Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::Error;
use crate::command::args::is;
use crate::config::DATABASES;
use crate::rdb;

const ADMIN: Categories = Categories::ADMIN.and(Categories::DANGEROUS);
/// Further keys are written while the client has less output than this.
const BUFFERED_BYTES: usize = 256 << 10;
/// The length of the random text that begins and ends a file of unknown size.
const MARK_LEN: usize = 40;
const NO_REPLICAS: Error = Error::fixed(
    "ERR Weft has no Redis replicas; use `weft redis export`, or `redis-cli --rdb` 6.2 or later",
);

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("replconf", 3, ADMIN, replconf),
    SessionSpec::with_handler("sync", 1, ADMIN, sync),
];

pub(super) struct Backup {
    id: ClientId,
    file: rdb::File,
    mark: String,
    /// The database and `SCAN` cursor of the next keys to list.
    next: (usize, u64),
    /// The listed keys, each with its database.
    keys: Vec<(usize, Box<[u8]>)>,
}

fn replconf(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    if is(args[1], "rdb-only") {
        client.wants_only_file = args[2] == b"1";
    } else if !is(args[1], "capa") {
        return Err(NO_REPLICAS);
    }
    client.output.reply.ok();
    Ok(())
}

fn sync(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    if engine.has_strong_databases() {
        return Err(Error::fixed(
            "ERR the file would lack the strong databases; use `weft redis export`",
        ));
    }
    let client = &engine.clients[id];
    if !client.wants_only_file {
        return Err(NO_REPLICAS);
    }
    if !client.permissions.as_ref().is_some_and(|it| it.is_unrestricted()) {
        return Err(Error::fixed("NOPERM SYNC needs a user without restrictions"));
    }
    // A push would corrupt the file.
    engine.reset_session(id);
    let mark = String::from_iter((0..MARK_LEN).map(|_| engine.rng.digit(16)));
    engine.clients[id].output.reply.raw(format!("$EOF:{mark}\r\n").as_bytes());
    engine.clients[id].activity = Activity::BackingUp;
    engine.backups.push(Backup {
        id,
        file: rdb::File::new(),
        mark,
        next: (0, 0),
        keys: Vec::new(),
    });
    Ok(())
}

impl Engine {
    pub(super) fn can_continue_backup(&self, backup: &Backup) -> bool {
        self.clients.get(backup.id).is_some_and(|client| client.output.len() < BUFFERED_BYTES)
    }

    pub(super) fn continue_backups(&mut self) {
        for backup in take(&mut self.backups) {
            let id = backup.id;
            if self.clients.get(id).is_some() {
                self.continue_backup(backup);
                self.count_buffers(id);
                self.mark_ready(id);
                self.enforce_buffer_limit();
            }
        }
    }

    fn continue_backup(&mut self, mut backup: Backup) {
        while self.can_continue_backup(&backup) {
            let client = &mut self.clients[backup.id];
            if let Some((db, key)) = backup.keys.pop() {
                self.keyspace.select(db);
                if let Some(value) = self.keyspace.value(&key) {
                    backup.file.add(db, &key, value, self.keyspace.expires_at(&key));
                    client.output.reply.raw(&backup.file.take());
                }
                self.keyspace.commit();
            } else if let (db @ ..DATABASES, cursor) = backup.next {
                self.keyspace.select(db);
                let cursor =
                    self.keyspace.scan(cursor, 1, |key, _| backup.keys.push((db, key.into())));
                backup.next = (db + usize::from(cursor == 0), cursor);
            } else {
                client.output.reply.raw(&[backup.file.finish(), backup.mark.into()].concat());
                client.activity = Activity::Idle;
                return self.runnable.push(backup.id);
            }
        }
        self.backups.push(backup);
    }
}
