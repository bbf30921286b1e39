//! An application that keeps every user and every team's member list cached.

use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use weft::{Cache, EntryOptions, Mesh};
use weft_test_support::wait_until;

use super::writer::{IDS, TEAMS};
use crate::harness::{Database, Session, cache_without_repeat};
use crate::support::TIMEOUT;

/// Each round looks up every entry, which is most of these tests' CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reloads missing entries on a thread, until it is dropped.
pub(super) struct Reader {
    name: &'static str,
    cache: Cache<String>,
    _running: SyncSender<()>,
}

impl Reader {
    pub(super) fn start(name: &'static str, mesh: &Mesh, url: String) -> Self {
        let cache: Cache<String> = cache_without_repeat(mesh, "users");
        let (running, stopped) = sync_channel(0);
        let reader = Self { name, cache: cache.clone(), _running: running };
        std::thread::spawn(move || {
            let mut session = None;
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let open = session.map_or_else(|| Session::open(&url), Ok);
                session = open.and_then(|mut it| reload(&cache, &mut it).map(|()| it)).ok();
            }
        });
        reader
    }

    /// Waits until every entry is cached and equals the database.
    pub(super) fn assert_converges(&self, database: &Database) {
        let mut session = database.session("writer");
        for (key, sql, _) in &*ENTRIES {
            let expected = Some(session.run(sql));
            let (name, cached) = (self.name, self.cache.get(key));
            let description = format!("{key} goes from {cached:?} to {expected:?} on {name}");
            // A follower takes up to 35 s to notice a promotion.
            wait_until(&description, 2 * TIMEOUT, || self.cache.get(key) == expected);
        }
    }

    pub(super) fn wait_until_full(&self) {
        let is_full = || ENTRIES.iter().all(|(key, ..)| self.cache.get(key).is_some());
        wait_until(&format!("every entry is loaded from {}", self.name), TIMEOUT, is_full);
    }
}

fn reload(cache: &Cache<String>, session: &mut Session) -> sqlx::Result<()> {
    for (key, sql, options) in ENTRIES.iter().filter(|(key, ..)| cache.get(key).is_none()) {
        let reservation = cache.reserve(key);
        reservation.fill_with_options(session.try_run(sql)?, options);
    }
    Ok(())
}

/// Each entry's key, query and tag. An absent row is cached as an empty string.
static ENTRIES: LazyLock<Vec<(String, String, EntryOptions)>> = LazyLock::new(|| {
    let select = "SELECT string_agg(users::text, '' ORDER BY id) FROM users WHERE";
    let users =
        IDS.map(move |id| (id.to_string(), format!("{select} id = {id}"), EntryOptions::new()));
    let teams = TEAMS.map(move |team| {
        let options = EntryOptions::new().tag(format!("team:{team}"));
        (format!("members-{team}"), format!("{select} team = {team}"), options)
    });
    users.chain(teams).collect()
});
