//! Random SQL that never calls Weft.

use std::ops::Range;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use crate::harness::Database;

pub(super) const IDS: Range<u32> = 0..200;
pub(super) const TEAMS: Range<u32> = 0..40;

/// Few enough that a later write seldom hides a lost invalidation.
const WRITES_PER_BURST: usize = 40;

pub(super) struct Writer(pub(super) Xoshiro256PlusPlus);

impl Writer {
    pub(super) fn new(seed: u64) -> Self {
        Self(Xoshiro256PlusPlus::seed_from_u64(seed))
    }

    pub(super) fn burst(&mut self, database: &Database) {
        let mut session = database.session("writer");
        for _ in 0..WRITES_PER_BURST {
            let (first, second) = (self.statement(), self.statement());
            session.run(&match self.0.random_range(0..8) {
                0 => format!("BEGIN; {first}; ROLLBACK"),
                1 => format!("BEGIN; SAVEPOINT s; {first}; ROLLBACK TO s; {second}; COMMIT"),
                2 => format!("{first}; {second}"),
                _ => first,
            });
        }
    }

    fn statement(&mut self) -> String {
        let [id, other] = [IDS, IDS].map(|ids| self.0.random_range(ids));
        let (team, name) = (self.0.random_range(TEAMS), self.0.random::<u32>());
        match self.0.random_range(0..7) {
            0 => format!("DELETE FROM users WHERE id = {id}"),
            1 => format!("UPDATE users SET name = '{name}' WHERE team = {team}"),
            2 => format!("UPDATE users SET team = NULL WHERE id = {id}"),
            3 => format!(
                "DELETE FROM users WHERE id = {other};
                 UPDATE users SET id = {other} WHERE id = {id}"
            ),
            _ => format!(
                "INSERT INTO users VALUES ({id}, {team}, '{name}')
                 ON CONFLICT (id) DO UPDATE SET team = {team}"
            ),
        }
    }
}
