//! Sessions, which execute each command once however often it is in the log.

use std::collections::BTreeMap;

use super::tracker::Tracker;
use crate::error::Error;
use crate::limits::{SESSION_IDLE_MAX, SESSION_RESULT_BYTES_MAX, SESSION_WINDOW, SESSIONS_MAX};
use crate::request::{Position, Reply};
use crate::row::{Row, RowKey, Session, result_size};

/// Each session, with the size of its results.
#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<u64, (Session, usize)>);

pub(super) enum Admission {
    Execute,
    /// The command was executed before, with this result.
    Repeat(Result<Reply, Error>),
    Refuse(Result<Reply, Error>),
    /// The client must first collect its earlier results.
    Defer,
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn load(&mut self, id: u64, session: Session, tracker: &mut Tracker) {
        let bytes = session.results.values().map(result_size).sum();
        self.0.insert(id, (session, bytes));
        tracker.start_timer(RowKey::Session(id), SESSION_IDLE_MAX);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        self.0.iter().map(|(&id, (session, _))| Row::Session(id, session.clone()))
    }

    pub(super) fn row(&self, id: u64) -> Option<Row> {
        self.0.get(&id).map(|(session, _)| Row::Session(id, session.clone()))
    }

    pub(super) fn stamp(&self, id: u64) -> Option<u64> {
        self.0.get(&id).map(|(session, _)| session.used_at)
    }

    /// Opens a session. Its ID is a revision, so not even a recovered group uses it again.
    pub(super) fn open(&mut self, tracker: &mut Tracker) -> Result<u64, Error> {
        if self.0.len() >= SESSIONS_MAX {
            return Err(Error::Full(format!(
                "the group has {SESSIONS_MAX} open sessions; reuse sessions, or wait a minute for \
                 idle ones to expire"
            )));
        }
        tracker.meta.revision += 1;
        let id = tracker.meta.revision;
        self.load(id, Session { used_at: tracker.meta.index, ..Session::default() }, tracker);
        tracker.changed.insert(RowKey::Session(id));
        Ok(id)
    }

    pub(super) fn close(&mut self, id: u64, tracker: &mut Tracker) {
        if let Some((_, bytes)) = self.0.remove(&id) {
            tracker.remove(RowKey::Session(id), bytes);
        }
    }

    pub(super) fn admit(
        &mut self,
        position: Position,
        cancels: Option<u64>,
        tracker: &mut Tracker,
    ) -> Admission {
        let Position { session: id, seq, floor } = position;
        if seq < floor || seq - floor >= SESSION_WINDOW {
            return Admission::Refuse(Err(Error::Invalid(format!(
                "the sequence number {seq} must be at least the floor {floor}, and less than \
                 {SESSION_WINDOW} above it"
            ))));
        }
        let Some((session, bytes)) = self.0.get_mut(&id) else {
            return Admission::Refuse(Err(Error::SessionExpired));
        };
        session.used_at = tracker.meta.index;
        tracker.start_timer(RowKey::Session(id), SESSION_IDLE_MAX);
        tracker.changed.insert(RowKey::Session(id));
        session.floor = session.floor.max(floor);
        while let Some(first) = session.results.first_entry().filter(|it| *it.key() < floor) {
            let size = result_size(&first.remove());
            *bytes -= size;
            tracker.bytes -= size;
        }
        let admission = match session.results.get(&seq) {
            Some(result) => Admission::Repeat(result.clone()),
            None if seq < session.floor => Admission::Refuse(Err(Error::SessionExpired)),
            None if seq > session.floor && *bytes >= SESSION_RESULT_BYTES_MAX => Admission::Defer,
            None => Admission::Execute,
        };
        if let Some(seq) = cancels.filter(|cancelled| (session.floor..seq).contains(cancelled)) {
            self.record(Position { seq, ..position }, Err(Error::SessionExpired), tracker);
        }
        admission
    }

    /// Stores the result of a command, unless it has one.
    pub(super) fn record(
        &mut self,
        position: Position,
        result: Result<Reply, Error>,
        tracker: &mut Tracker,
    ) {
        let Some((session, bytes)) = self.0.get_mut(&position.session) else { return };
        session.results.entry(position.seq).or_insert_with(|| {
            let size = result_size(&result);
            *bytes += size;
            tracker.bytes += size;
            result
        });
    }
}
