//! Restores a replica from its snapshot file.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use weft_proto::id::KeyHasher;
use weft_proto::wire::bytes::Reader;
use weft_proto::wire::value::RecordRanges;

use super::format::{
    CONTEXT, ENTRIES, FORMAT, Header, PRUNED_CONTEXT, REPLACED, TRAILER, read_clocks,
};
use crate::log;
use crate::registry::Registry;
use crate::replicated::causal_context::{CausalContext, CausalState};
use crate::replicated::context_message::take_writer_ranges;
use crate::replicated::entry::Entry;
use crate::replicated::expiry::{NEVER, after};
use crate::replicated::floor::Floor;
use crate::replicated::lapsed::LapsedKeys;
use crate::replicated::lifecycle::Inheritance;
use crate::replicated::message::take_entries;
use crate::replicated::namespace::Restored;
use crate::replicated::restored_deadlines::RestoredDeadlines;
use crate::replicated::storage::Storage;
use crate::replicated::unverified_file::UnverifiedFile;
use crate::snapshot::{Blocks, Owner, atomic_file, corrupt};

/// Reads a file written by [`write_to`](super::Snapshot::write_to) into empty storage. A missing
/// file restores nothing.
///
/// The caller must discard the storage after an error.
pub(in crate::replicated) fn restore(
    path: &Path,
    (hasher, owner): (&KeyHasher, &Owner),
    (storage, schema): (&Storage, &str),
    registry: &Registry,
) -> io::Result<Restored> {
    atomic_file::remove_abandoned(path, FORMAT.magic);
    let mut blocks = match Blocks::open(path, &FORMAT, hasher) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Restored::default()),
        blocks => blocks?,
    };
    // The first block shows whether the file belongs to this cluster.
    blocks.next()?;
    let trailer = blocks.trailer()?;
    owner.check(&trailer)?;
    if trailer.has_torn_section {
        let file = path.display().to_string();
        log::warn!(
            file,
            "the last save to the snapshot is incomplete; restoring the one before it"
        );
    }
    blocks.seek(trailer.sections.last().copied().ok_or_else(|| corrupt(()))?)?;
    let header = Header::decode(&blocks.next()?, schema)?;
    let is_verified = trailer.owner.is_some();
    if is_verified {
        storage.clear(header.cleared_version);
    }
    let (wall, now) = read_clocks(registry);
    let age = wall.saturating_sub(header.saved_at);
    let (mut expiring, mut versions, mut records) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut hashes = Vec::new();
    let mut state = read_sections(&mut blocks, (&trailer.sections, schema), now, |entry| {
        if entry.deadline != NEVER {
            expiring.push((entry.hash, entry.dot(), entry.deadline));
            // A share replaces only those that its writer has seen, whatever its version.
            if !entry.is_tombstone && entry.content().share_id.is_empty() {
                versions.push((entry.hash, entry.stamp.version));
            }
        }
        if let Some(entry) = aged(entry, age, now) {
            hashes.push(entry.hash);
            records.extend((!is_verified).then(|| entry.dot()));
            let _ = storage.put(entry); // Fails only if the file also has a newer write of the key.
        }
    })?;
    let mut deadlines = RestoredDeadlines::new(expiring, age);
    if !is_verified {
        state.context = CausalContext::default();
        let file = path.display().to_string();
        log::info!(file, "snapshot records no namespace; restoring its values, not its deletions");
    }
    deadlines.advance(storage, &mut state.context, now);
    let unverified_file = (!is_verified).then(|| UnverifiedFile::new(path.to_owned(), records));
    hashes.sort_unstable();
    hashes.shrink_to_fit();
    let (whole_version, lapsed) = (header.highest_version, LapsedKeys::new(versions));
    let inherited = Inheritance { whole_version, lapsed, hashes };
    Ok(Restored { state, deadlines, inherited, unverified_file })
}

/// Shortens an entry's time to live by `age`. Returns `None` if it has then expired.
pub(super) fn aged(mut entry: Entry, age: Duration, now: u64) -> Option<Entry> {
    if entry.deadline != NEVER {
        entry.deadline = entry.deadline.saturating_sub(after(0, age));
    }
    (entry.deadline > now).then_some(entry)
}

/// Passes the entries that no later section replaces to `visit`, as if the last section had been
/// saved at `now`.
fn read_sections(
    blocks: &mut Blocks<'_>,
    (starts, schema): (&[u64], &str),
    now: u64,
    mut visit: impl FnMut(Entry),
) -> io::Result<CausalState> {
    let (mut times, mut last_sections) = (vec![Duration::ZERO; starts.len()], BTreeMap::new());
    for (index, &start) in starts.iter().enumerate().skip(1) {
        blocks.seek(start)?;
        blocks.next()?;
        while let [REPLACED, payload @ ..] = &blocks.next()?[..] {
            let mut reader = Reader::new(payload);
            times[index] = Duration::from_nanos(reader.u64().map_err(corrupt)?);
            while !reader.is_empty() {
                last_sections.insert(reader.u64().map_err(corrupt)?, index);
            }
        }
    }
    let mut state = CausalState::default();
    for (index, &start) in starts.iter().enumerate() {
        blocks.seek(start)?;
        let mut header = Header::decode(&blocks.next()?, schema)?;
        header.highest_version = header.highest_version.max(state.highest_version);
        let age = times[starts.len() - 1].saturating_sub(times[index]);
        state = read_body(blocks, &header, now, |entry| {
            if last_sections.get(&entry.hash).is_none_or(|&last| last <= index) {
                aged(entry, age, now).into_iter().for_each(&mut visit);
            }
        })?;
    }
    Ok(state)
}

/// Reads the blocks after the header, and passes each entry to `visit`, as if the file had been
/// saved at `now`.
pub(super) fn read_body(
    blocks: &mut Blocks<'_>,
    header: &Header,
    now: u64,
    mut visit: impl FnMut(Entry),
) -> io::Result<CausalState> {
    let mut state = CausalState {
        highest_version: header.highest_version.max(header.cleared_version),
        ..CausalState::default()
    };
    let mut count = 0;
    loop {
        let block = blocks.next()?;
        let payload = &block[1..];
        match block[0] {
            CONTEXT => {
                let ranges = RecordRanges::read(payload).ok_or_else(|| corrupt(()))?;
                ranges.ranges().for_each(|range| state.context.insert(range));
            }
            PRUNED_CONTEXT => {
                let (mut reader, highest) = (Reader::new(payload), header.highest_version);
                state.context.awaits_pruning = true;
                state.context.floor = Floor::decode(&mut reader, highest).map_err(corrupt)?;
                let ranges = take_writer_ranges(&mut reader, highest).map_err(corrupt)?;
                ranges.into_iter().for_each(|range| state.context.absorb(range));
            }
            ENTRIES => {
                for entry in take_entries(payload, now).map_err(corrupt)? {
                    count += 1;
                    // It came during a live save, or with an unfinished copy.
                    state.highest_version = state.highest_version.max(entry.stamp.version);
                    visit(entry);
                }
            }
            REPLACED => {}
            TRAILER if Reader::new(payload).u64().map_err(corrupt)? == count => return Ok(state),
            other => return Err(corrupt(other)),
        }
    }
}
