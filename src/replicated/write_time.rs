//! The wall-clock time of a write.
//!
//! An ordinary version begins with that time. A [provisional](super::replica) version does not, so
//! its value carries the time in a reserved tag, which applications never see.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

/// A version is the wall-clock time in milliseconds, followed by a counter of this many bits.
pub(super) const VERSION_SHIFT: u32 = 16;
/// Versions that a replica without any values starts from are below this, which is in 2004.
pub(super) const ORDINARY_VERSION_MIN: u64 = 1 << 56;
/// A generation is the start time of its process in microseconds, unless it is above this.
pub(super) const BOOT_TIME_MAX: u64 = 1 << 52;

/// The tag's length field and first bytes. The low half of the version and the time follow.
const TAG_START: &[u8] = b"\x0d\0\0at";
const TIME_BYTES: usize = 6;
/// The size of the tag with its length field.
const TAG_BYTES: usize = TAG_START.len() + size_of::<u32>() + TIME_BYTES;
const _: () = assert!(TAG_START[0] as usize == TAG_BYTES - size_of::<u16>());

/// Returns the wall-clock time at which an ordinary version was written.
pub(super) fn time_of(version: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(version >> VERSION_SHIFT)
}

/// Returns the highest ordinary version that can have been written by `time`.
pub(super) fn version_at(time: SystemTime) -> u64 {
    let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let last = |millis: u64| millis.saturating_mul(1 << VERSION_SHIFT) | ((1 << VERSION_SHIFT) - 1);
    u64::try_from(millis).map_or(u64::MAX, last)
}

/// Returns the text of a stamped record with the time tag added, unless the record has no tags or
/// no room.
pub(super) fn with_time_tag(text: &[u8], wall_ms: u64) -> Option<Vec<u8>> {
    let mut record = ValueRecord::read(text)?;
    let (ValueChange::Set { tags, .. } | ValueChange::Share { tags, .. }) = &mut record.change
    else {
        return None;
    };
    let (version, time) = (record.version.to_le_bytes(), wall_ms.to_le_bytes());
    let all = [TAG_START, &version[..4], &time[..TIME_BYTES], tags.as_bytes()].concat();
    *tags = Tags::read(&all)?;
    record.text()
}

/// Returns whether one tag, without its length field, is the time tag.
pub(super) fn is_time_tag(tag: &[u8]) -> bool {
    tag.len() == usize::from(TAG_START[0]) && tag.starts_with(&TAG_START[size_of::<u16>()..])
}

/// Returns how many bytes of encoded tags the time tag takes.
pub(super) fn time_tag_len(tags: &[u8]) -> usize {
    if tags.starts_with(TAG_START) { TAG_BYTES } else { 0 }
}

/// Returns encoded tags whose time tag, if any, belongs to `version`.
pub(super) fn with_version(tags: &[u8], version: u64) -> Vec<u8> {
    match tags.strip_prefix(TAG_START).and_then(|rest| rest.get(size_of::<u32>()..)) {
        Some(rest) => [TAG_START, &version.to_le_bytes()[..4], rest].concat(),
        None => tags.to_vec(),
    }
}

/// Returns the ordinary version at which a generation began, or zero if that is unknown.
pub(super) const fn start_version(boot: u64) -> u64 {
    if boot < BOOT_TIME_MAX { (boot / 1_000) << VERSION_SHIFT } else { 0 }
}

/// Returns the ordinary version that corresponds to the time of a write, given its own version, its
/// writer's generation and its encoded tags.
pub(super) fn written_version(version: u64, boot: u64, tags: &[u8]) -> u64 {
    // A write without a time is no older than its process.
    dated_version(version, tags).unwrap_or_else(|| version.max(start_version(boot)))
}

/// Like [`written_version`], but returns `None` for a provisional write without a tag, such as an
/// extension's.
pub(super) fn dated_version(version: u64, tags: &[u8]) -> Option<u64> {
    // A peer of an earlier release may have copied the tag to a later write.
    let tagged = tags.strip_prefix(TAG_START);
    let tagged = tagged.and_then(|rest| rest.strip_prefix(&version.to_le_bytes()[..4]));
    match tagged.and_then(<[u8]>::first_chunk::<TIME_BYTES>) {
        Some(&[a, b, c, d, e, f]) => {
            Some(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) << VERSION_SHIFT)
        }
        None => (version >= ORDINARY_VERSION_MIN).then_some(version),
    }
}
