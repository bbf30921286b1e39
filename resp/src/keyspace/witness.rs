//! Keeps a lone starter's entries from hiding packed elements that it has not seen.
//!
//! An entry takes precedence over the base, whatever their versions. An edit of a restored
//! collection therefore has a *witness* tag, which describes the element in the base that its
//! writer saw. If a newer base differs, the leader supersedes the entry before its next command.
//!
//! The tag is [`TAG_PREFIX`], the format version, and a 32-bit digest of the packed value if there
//! was one.

use std::mem::take;

use smallvec::SmallVec;
use weft::extension::Entry;

use super::Keyspace;
use super::collection::packed;
use super::layout::{Element, Kind, element_key, split_element_key};
use super::record::{NEVER, Record};
use crate::bugs::Bug;
use crate::config::DATABASES;

const TAG_PREFIX: &[u8] = b"\0w";
const VERSION: u8 = 1;

/// Returns the tag for an entry whose writer saw this base.
pub(super) fn tag(base: &[u8], name: &[u8]) -> SmallVec<u8, 8> {
    let mut tag = SmallVec::from(TAG_PREFIX);
    tag.push(VERSION);
    let digest = packed::find(base, name).map(|value| rapidhash::v3::rapidhash_v3(value) as u32);
    tag.extend(digest.into_iter().flat_map(u32::to_be_bytes));
    tag
}

/// Returns whether an element's entry has a witness that does not describe `base`.
pub(super) fn contradicts(entry: &Entry, base: &[u8]) -> bool {
    let is_witness = |tag: &&[u8]| matches!(tag.strip_prefix(TAG_PREFIX), Some([VERSION, ..]));
    !base.is_empty()
        && entry
            .tags()
            .find(is_witness)
            .zip(split_element_key(entry.key()))
            .is_some_and(|(witness, (_, name))| *witness != *tag(base, name))
}

impl Keyspace {
    /// Supersedes the entries that hide a newer base. `stored` looks up an entry in the replica of
    /// a database, which must have this leader's writes of elements.
    pub(crate) fn overrule_lone_edits(&mut self, stored: impl Fn(usize, &[u8]) -> Option<Entry>) {
        for db in 0..DATABASES {
            if self.databases[db].contested.is_empty() || Bug::TrustsLoneEdits.is(self.bug) {
                continue;
            }
            for (id, kind) in take(&mut self.databases[db].contested) {
                self.overrule(db, (kind, id), |key| stored(db, key));
                self.journal.batch.end_group();
                self.fold_edited();
            }
        }
    }

    fn overrule(
        &mut self,
        db: usize,
        target: (Kind, u64),
        stored: impl Fn(&[u8]) -> Option<Entry>,
    ) {
        let Some(body) = self.databases[db].body(target.0, target.1) else { return };
        let header = body.owners.iter().min().and_then(|key| stored(key));
        let header = header.map(|entry| Record::shared(entry, NEVER));
        let Some(header) = header.filter(|it| it.collection() == Some(target)) else {
            return self.databases[db].settle(target.1);
        };
        let (base, mut names) = (header.base(), Vec::<Box<[u8]>>::new());
        body.contents.for_each_entry(|name, _| {
            // With a higher version, its writer has seen a newer base than this one.
            let loses =
                |entry: Entry| entry.version() < header.version() && contradicts(&entry, base);
            names.extend(
                stored(&element_key(target.1, name)).is_some_and(loses).then(|| name.into()),
            );
        });
        for name in &names {
            let element = packed::find(base, name).map_or(Element::Removal, Element::Value);
            self.journal.overrule(db, target, (name, element), &tag(base, name));
            self.edit_body(db, target, |contents| contents.apply(name, element));
            self.journal.announce(db, header.key());
        }
        self.databases[db].settle(target.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_of_version_1_keep_their_meaning() {
        let entry = |tag: &[u8]| Entry::new(&element_key(7, b"f"), b"v", &[tag]).unwrap();
        let (saw_old, saw_nothing) = (entry(b"\0w\x01\x96\xf8\x14\xf4"), entry(b"\0w\x01"));
        assert_eq!(tag(b"\x01f\x03old", b"f")[..], *b"\0w\x01\x96\xf8\x14\xf4");
        let bases: [&[u8]; 4] = [b"\x01f\x03old", b"\x01f\x03new", b"\x01g\x03old", b""];
        assert_eq!(bases.map(|it| contradicts(&saw_old, it)), [false, true, true, false]);
        assert_eq!(bases.map(|it| contradicts(&saw_nothing, it)), [true, true, false, false]);
        assert!(!contradicts(&entry(b"\0w\x02"), bases[0]));
    }
}
