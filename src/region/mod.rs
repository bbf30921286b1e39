//! Regions: meshes of their own, whose gateways carry records between them.
//!
//! In: what a region publishes, read from its log by a watch with a cursor. Out: the same records in other regions. Cursors mean the
//! same at every peer of the region that wrote them, so any of its gateways can go on for any other; and how far a region has come is
//! held by its own gateways.
//!
//! | file | what it holds |
//! | --- | --- |
//! | `gateway` | [`Gateway`]: its links, and which gateway imports |
//! | `channel` | one sealed connection |
//! | `frame` | what is said on it |
//! | `export` | from the mesh's log into frames |
//! | `import` | from frames into the mesh |
//! | `known` | what the gateways of a region tell one another |
//! | `routes` | by which regions others are reached |
//! | `asking` | [`Regions`]: what a peer can ask its gateways |
//! | `operation` | [`Wait`]: until a write has come so far in other regions |
//! | `progress` | how far that is, and who lacks it |
//! | `key` | keys that say where they are from |
//! | `freshness` | how old what came from another region may be |
//! | `values` | what is said of values that a mesh holds |
//! | `comparing` | what two regions hold, until it is the same |
//! | `later` | what is done again when the sources here have caught up |
//! | `status` | what a gateway shows of itself |

mod asking;
mod channel;
mod comparing;
mod export;
mod frame;
mod freshness;
mod gateway;
mod import;
mod key;
mod known;
mod later;
mod operation;
mod progress;
mod routes;
mod status;
mod values;

use std::collections::BTreeSet;

use weft_proto::id::{KeyHasher, Label};
use weft_proto::wire::record::RecordKind;

use crate::watch::Cursor;

pub(crate) use self::asking::any_asks;
pub use self::asking::{KnownRegion, RegionHorizon, Regions};
#[cfg(feature = "planted")]
pub(crate) use self::comparing::{Compared, OtherSide, lacks_values};
#[cfg(feature = "planted")]
pub(crate) use self::export::{Exporter, Source};
pub(crate) use self::frame::any_frame;
#[cfg(feature = "planted")]
pub(crate) use self::frame::{Frames, fresh, in_frames, inquiry, is_inquiry};
#[cfg(feature = "planted")]
pub(crate) use self::freshness::{Claims, age_here};
pub use self::gateway::{Gateway, GatewayBuilder, GatewayError};
#[cfg(feature = "planted")]
pub(crate) use self::import::{Importer, Neighbour};
pub use self::key::{FederatedKey, InvalidFederatedKey};
#[cfg(feature = "planted")]
pub(crate) use self::known::Known;
pub use self::operation::{Operation, OperationError, Wait};
pub use self::progress::{InvalidStage, Progress, Stage};
pub use self::status::{GatewayStatus, RegionStatus};

/// The namespaces whose records cross, and how their keys are hashed.
#[derive(Debug)]
pub(crate) struct Carried {
    /// The region that they leave and enter.
    here: Label,
    names: BTreeSet<String>,
    hasher: KeyHasher,
}

impl Carried {
    pub(crate) const fn new(here: Label, names: BTreeSet<String>, hasher: KeyHasher) -> Self {
        Self { here, names, hasher }
    }

    fn has(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// A cursor, and whose it is: of a gateway that carries just these. One that carried less has passed over the rest.
    fn mark(&self, cursor: &str) -> String {
        format!("{:x}.{cursor}", self.print())
    }

    /// The cursor in that, if it is one of our own.
    pub(crate) fn read_mark(&self, text: &str) -> Option<Cursor> {
        let (_, cursor) = text.split_once('.').filter(|_| self.is_own(text))?;
        cursor.parse().ok()
    }

    /// Whether a gateway that carries just these has marked a cursor.
    fn is_own(&self, text: &str) -> bool {
        let print = text.split_once('.').map_or("", |(print, _)| print);
        u64::from_str_radix(print, 16) == Ok(self.print())
    }

    /// Stands for their names.
    fn print(&self) -> u64 {
        self.hasher.hash(self.all().join(" ").as_bytes()).0
    }

    fn all(&self) -> Vec<&str> {
        self.names.iter().map(String::as_str).collect()
    }
}

/// Whether records of a kind only drop something: then they may come in any order, and twice.
const fn only_drops(kind: RecordKind) -> bool {
    use RecordKind::{Cascade, Key, Namespace, Pattern, Prefix, Tag};
    matches!(kind, Key | Cascade | Tag | Prefix | Pattern | Namespace)
}

/// Bugs on purpose, which the simulated regions have to show.
#[cfg(feature = "planted")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Planted {
    /// The cursor is told before the records that lead to it.
    pub position_early: bool,
    /// Records that are not to be had any more are passed over.
    pub missing_ignored: bool,
    /// It is said how fresh another region is before its records are.
    pub fresh_early: bool,
    /// Peers take a gateway's word before they have applied what it has.
    pub hasty: bool,
    /// Who begins to get the records of a region through another one goes on where that one was.
    pub others_ignored: bool,
    /// What is meant for some regions is dropped in all.
    pub scopes_ignored: bool,
    /// It passes through no other region.
    pub transit_refused: bool,
    /// Values that are gone from a log are not compared.
    pub lacks_ignored: bool,
    /// What another region had seen counts as seen here before this one has its values.
    pub seen_early: bool,
    /// Peers count as having applied what is imported, whatever they have.
    pub unasked: bool,
    /// What a gateway says rests on its own stream, and not on those of the gateways before it.
    pub own_head: bool,
    /// A gateway goes on from what another one has noted before it has applied the records that lead there.
    pub note_trusted: bool,
    /// A gateway that is younger than a cursor does not say that it can't know what came and went before it.
    pub youth_untold: bool,
}

#[cfg(feature = "planted")]
impl Planted {
    /// None of them.
    pub const NONE: Self = Self {
        position_early: false,
        missing_ignored: false,
        fresh_early: false,
        hasty: false,
        others_ignored: false,
        scopes_ignored: false,
        transit_refused: false,
        lacks_ignored: false,
        seen_early: false,
        unasked: false,
        own_head: false,
        note_trusted: false,
        youth_untold: false,
    };
}
