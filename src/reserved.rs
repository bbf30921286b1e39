//! The tags, key prefixes and reasons that mark internal entries, metadata and records.

/// The metadata entry that names a peer's failure-detector profile. It is exempt from the limit.
pub(crate) const DETECTOR_KEY: &str = "weft.detector";
/// The tag of entries that only an [extension](crate::extension) can interpret.
///
/// [`Replicated::get`](crate::Replicated::get) fails for such an entry, and
/// [`Replicated::scan`](crate::Replicated::scan) skips it.
pub const HIDDEN_TAG: &[u8] = b"\0hidden";
/// The start of the keys of hidden entries that are parts of another key's value.
///
/// Watchers do not see them, so [invalidate](crate::extension::WriteBatch::invalidate) that key too.
pub const ELEMENT_PREFIX: &[u8] = b"\0e";
/// The start of the keys that mark a group of writes.
pub(crate) const GROUP_MARKER_PREFIX: &[u8] = b"\0weft.group";

// Receivers recognise these reasons by their texts (W-10), so they must not change.

/// The reason of a record that cascades only because its write might still do so.
pub(crate) const OPEN_WRITE_REASON: &str = "the writer left during a write";
/// The reason of a flush that replaces lost records of another region.
pub(crate) const REGION_FLUSH_REASON: &str = "records from a remote region are no longer available";
/// The reason of the flush that starts an import from a region which has published nothing in the
/// namespace.
pub(crate) const FIRST_LINK_REASON: &str = "a remote region was linked";
