//! The file in which a candidate keeps its backlog across a restart. This is format version 1.

use std::fs;
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::item::Item;
use super::machine::BACKLOG_BYTES_MAX;

const VERSION: u32 = 1;
/// How every file begins.
const MAGIC: &[u8] = b"{\"weft_sink\":";
/// Escaping can triple the size of a key.
const FILE_BYTES_MAX: u64 = 5 * BACKLOG_BYTES_MAX as u64;

/// The contents of the file, which is JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spool {
    #[serde(rename = "weft_sink")]
    version: u32,
    cluster: String,
    namespace: String,
    /// The ID that the shared state had. If it has another or none, it was lost in the meantime.
    pub(super) history: String,
    /// The Unix time of the oldest change, in seconds.
    pub(super) since: u64,
    pub(super) items: Vec<Item>,
    /// The IDs in the shared state of the last items, which are set aside. Earlier releases ignore
    /// this field, and restore those items like the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) ids: Vec<Vec<u64>>,
}

impl Spool {
    pub(super) fn new(cluster: &str, namespace: &str, history: String) -> Self {
        let (cluster, namespace) = (cluster.to_owned(), namespace.to_owned());
        Self {
            version: VERSION,
            cluster,
            namespace,
            history,
            since: 0,
            items: Vec::new(),
            ids: Vec::new(),
        }
    }

    /// Drops each item that is set aside under IDs which are all known.
    pub(super) fn omit_shared(&mut self, is_known: impl Fn(u64) -> bool) {
        let set_aside = self.items.split_off(self.items.len().saturating_sub(self.ids.len()));
        for (item, ids) in set_aside.into_iter().zip(std::mem::take(&mut self.ids)) {
            if ids.is_empty() || !ids.into_iter().all(&is_known) {
                self.items.push(item);
            }
        }
    }

    /// Reads the file, if there is one. A file that is unusable is renamed, and the error says so.
    pub(super) fn load(
        path: &Path,
        cluster: &str,
        namespace: &str,
    ) -> Result<Option<Self>, String> {
        weft::atomic_file::remove_abandoned(path, MAGIC);
        let problem = match weft::file::open(path).and_then(Self::parse) {
            Ok(spool) if spool.version != VERSION => "a later release wrote it".to_owned(),
            Ok(spool) if (&*spool.cluster, &*spool.namespace) == (cluster, namespace) => {
                return Ok(Some(spool));
            }
            Ok(_) => "it belongs to another cluster or namespace".to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => error.to_string(),
        };
        let kept = path.with_extension("sink.invalid");
        let path = if fs::rename(path, &kept).is_ok() { &kept } else { path };
        Err(format!("the backlog in {} cannot be restored ({problem})", path.display()))
    }

    fn parse(file: impl io::Read) -> io::Result<Self> {
        const BOM: &[u8] = "\u{feff}".as_bytes();
        let mut reader = BufReader::new(file.take(FILE_BYTES_MAX));
        if reader.fill_buf()?.starts_with(BOM) {
            reader.consume(BOM.len());
        }
        Ok(serde_json::from_reader(reader)?)
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        weft::atomic_file::replace(path, |file| Ok(serde_json::to_writer(file, self)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sink::Event;

    const FIXTURE: &str = include_str!("../../tests/fixtures/version-1.sink");

    #[test]
    fn version_1_is_stable_and_may_have_a_bom() {
        let event = Item::Event(Event::gap(7, "pages", "lost").into());
        let items =
            vec![Item::Key(b"100%\xff\n"[..].into()), Item::Prefix(b"blog/"[..].into()), event];
        let spool =
            Spool { since: 1_798_000_000, items, ..Spool::new("shop", "pages", "c0ffee".into()) };
        assert_eq!(serde_json::to_string(&spool).unwrap(), FIXTURE.trim_end());
        assert_eq!(Spool::parse(format!("\u{feff} {FIXTURE}\r\n").as_bytes()).unwrap(), spool);
    }

    #[test]
    fn item_is_omitted_only_if_all_its_ids_are_known() {
        let text = include_str!("../../tests/fixtures/version-1-ids.sink");
        let mut spool = Spool::parse(text.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&spool).unwrap(), text.trim_end());
        spool.omit_shared(|id| id < 3);
        assert_eq!(Vec::from_iter(spool.items.iter().map(Item::name)), [b"a", b"c", b"d"]);
    }

    #[test]
    fn unusable_file_is_kept_and_explained() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cdn.sink");
        for (text, cause) in [
            (&FIXTURE[..100], "EOF"),
            (&FIXTURE.replace("sink\":1", "sink\":2"), "later release"),
            (&FIXTURE.replace("shop", "blog"), "another cluster"),
            (&FIXTURE.replace("kind", "type"), "invalid event"),
        ] {
            fs::write(&path, text).unwrap();
            let error = Spool::load(&path, "shop", "pages").unwrap_err();
            assert!(error.contains(cause) && error.contains("cdn.sink.invalid"), "{error}");
            assert_eq!(fs::read_to_string(path.with_extension("sink.invalid")).unwrap(), text);
            assert_eq!(Spool::load(&path, "shop", "pages"), Ok(None));
        }
    }
}
