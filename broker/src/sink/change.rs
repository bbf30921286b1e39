//! Translates watch events into the changes that a sink can apply.

use std::fmt;

use weft::watch::{Applied, RecordKind};
use weft::{FlushCause, WatchEvent};

use super::event::Event;
use super::item::Item;
use super::target::Accepts;

/// One input of the runner.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Item(Item),
    Gap(Gap),
}

/// The reason why unknown keys may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Gap {
    /// No cursor was saved: this is the first start, or no candidate ran for a long time.
    NoCursor,
    /// This region was linked, and has no trace of an earlier change.
    FirstLink(String),
    InvalidCursor,
    /// The sink ran before, but the shared state was lost or has no cursor.
    Interrupted,
    /// The target has another server, and its last deliveries cannot all be repeated.
    ServerChanged,
    /// The saved cursor covers deliveries to this other target.
    OtherTarget(String),
    /// A key invalidation carries only a hash.
    Unnamed,
    /// A record of this kind does not list its keys.
    Broad(RecordKind),
    /// Records were missed, for this reason.
    Missed(String),
}

impl Gap {
    pub(super) const fn remedy(&self) -> &'static str {
        match self {
            Self::Unnamed => {
                "clear the target; if the sink was not far behind, upgrade the writers"
            }
            Self::Broad(_) => "clear the target, and invalidate by key or let gaps clear it",
            Self::InvalidCursor => "clear the target, and run one release on all candidates",
            Self::NoCursor => {
                "unless the sink is new, clear the target, and give the candidates lasting directories"
            }
            Self::FirstLink(_) => "clear the target if that region ran before and has lost its log",
            Self::OtherTarget(_) => {
                "clear the targets that are in use, and give each its own sink name"
            }
            Self::ServerChanged => "clear the target if it must not be stale",
            Self::Interrupted => {
                "clear the target if any writer ran in that time, and restart candidates one at a time"
            }
            Self::Missed(_) => {
                "clear the target if it must not be stale, and keep a second candidate running"
            }
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCursor => f.write_str("started without a saved cursor"),
            Self::FirstLink(region) => write!(f, "started to receive the changes of {region}"),
            Self::InvalidCursor => f.write_str("the saved cursor is invalid"),
            Self::Interrupted => f.write_str("every candidate was down, so changes may be missing"),
            Self::ServerChanged => f.write_str("the target's new server may lack recent changes"),
            Self::OtherTarget(other) => write!(f, "earlier changes went to {other}"),
            Self::Unnamed => f.write_str("an invalidation has only the hash of its key"),
            Self::Broad(kind) => write!(f, "a {} invalidation cannot be forwarded", kind.label()),
            Self::Missed(reason) => f.write_str(reason),
        }
    }
}

/// Returns the changes that `event` means for a sink of `namespace`.
pub(super) fn changes(event: WatchEvent, namespace: &str, accepts: Accepts) -> Vec<Change> {
    let missed = |reason| vec![Change::Gap(Gap::Missed(reason))];
    match event {
        WatchEvent::Applied(record) if accepts == Accepts::Events => {
            vec![Change::Item(Item::Event(Event::from_record(record).into()))]
        }
        WatchEvent::Applied(record) => deletions(record),
        WatchEvent::Flushed(flush) => match &flush.namespaces {
            Some(flushed) if flushed.iter().all(|other| other.name != namespace) => Vec::new(),
            _ if flush.cause == FlushCause::Joined => {
                missed("this peer joined the mesh after the cursor was saved".to_owned())
            }
            _ => missed(format!("this peer flushed its caches ({})", flush.reason)),
        },
        WatchEvent::Lagged { origin, from, to, .. } => {
            missed(format!("this peer's log lacks records {from} to {to} of {origin}"))
        }
        _ => missed("the watch reported an unknown event".to_owned()),
    }
}

fn deletions(record: Applied) -> Vec<Change> {
    let broad = Change::Gap(Gap::Broad(record.kind));
    match (record.kind, record.key) {
        (RecordKind::Message, _) => Vec::new(),
        // Only a time to live of 0 ends a lease.
        (RecordKind::Lease, Some(text)) if !text.starts_with(b"0 ") => Vec::new(),
        // An empty key stands for all values of a replicated namespace.
        (RecordKind::Value | RecordKind::Prefix, Some(key)) if key.is_empty() => vec![broad],
        (RecordKind::Key | RecordKind::Value | RecordKind::Push, Some(key)) => {
            vec![Change::Item(Item::Key(key.into()))]
        }
        (RecordKind::Key, None) => vec![Change::Gap(Gap::Unnamed)],
        (RecordKind::Prefix, Some(prefix)) => vec![Change::Item(Item::Prefix(prefix.into()))],
        // Only the caches know which entries depend on the key.
        (RecordKind::Cascade, Some(key)) => vec![Change::Item(Item::Key(key.into())), broad],
        _ => vec![broad],
    }
}
