//! The modes of a source, and tests that run in each.

use super::Database;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Mode {
    Notify,
    Log,
}

impl Mode {
    /// Starts a server that has only what this mode requires.
    pub(crate) fn database(self, schema: &str) -> Database {
        let mut database = Database::start(schema);
        if self == Self::Log {
            database.admin("ALTER ROLE follower REPLICATION");
            database.restart_with(&["wal_level = logical"]);
        }
        database
    }
}

/// Turns functions that take a [`Mode`] into the tests `notify::NAME` and `log::NAME`.
macro_rules! in_both_modes {
    ($($test:ident),+ $(,)?) => {
        mod notify {
            $(#[test] fn $test() { super::$test(super::Mode::Notify) })+
        }
        mod log {
            $(#[test] fn $test() { super::$test(super::Mode::Log) })+
        }
    };
}
pub(crate) use in_both_modes;
