//! The file in which a peer remembers the sinks across a restart of the whole mesh. This is format
//! version 1.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::shared::SinkId;

const VERSION: u32 = 1;
/// How every file begins.
const MAGIC: &[u8] = b"{\"weft_sinks\":";
/// Enough for thousands of sinks.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The `history` of each sink's shared state, which is empty if its candidates have saved none.
pub(super) type Histories = BTreeMap<SinkId, String>;

#[derive(Debug)]
pub(super) struct RosterFile {
    path: PathBuf,
    cluster: String,
    pub(super) sinks: Histories,
    has_failed: bool,
}

#[derive(Serialize, Deserialize)]
struct Contents {
    #[serde(rename = "weft_sinks")]
    version: u32,
    cluster: String,
    sinks: Vec<(SinkId, String)>,
}

impl RosterFile {
    /// Reads the file, if there is one. A file that is unusable is renamed and reported.
    pub(super) fn load(directory: &Path, cluster: &str) -> Self {
        let path = directory.join("sinks.roster");
        weft::atomic_file::remove_abandoned(&path, MAGIC);
        let sinks = read(&path, cluster).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                let kept = path.with_extension("roster.invalid");
                let path = if fs::rename(&path, &kept).is_ok() { &kept } else { &path }.display();
                tracing::warn!(%path, %error, "cannot read the list of sinks; check that each one runs");
            }
            Histories::new()
        });
        Self { path, cluster: cluster.to_owned(), sinks, has_failed: false }
    }

    /// Writes the file if the sinks have changed. The first of a series of failures is reported.
    pub(super) fn save(&mut self, sinks: Histories) {
        if sinks == self.sinks {
            return;
        }
        let result = self.write(&sinks);
        match &result {
            Ok(()) => self.sinks = sinks,
            Err(_) if self.has_failed => {}
            Err(error) => tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot save the list of sinks; make the directory writable"
            ),
        }
        self.has_failed = result.is_err();
    }

    fn write(&self, sinks: &Histories) -> io::Result<()> {
        let (cluster, sinks) = (self.cluster.clone(), Vec::from_iter(sinks.clone()));
        let contents = Contents { version: VERSION, cluster, sinks };
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        weft::atomic_file::replace(&self.path, |file| Ok(serde_json::to_writer(file, &contents)?))
    }
}

fn read(path: &Path, cluster: &str) -> io::Result<Histories> {
    let contents: Contents = serde_json::from_str(&weft::file::read_text(path, FILE_BYTES_MAX)?)?;
    if contents.version != VERSION {
        Err(io::Error::other("a later release wrote it"))
    } else if contents.cluster != cluster {
        Err(io::Error::other("it belongs to another cluster"))
    } else if contents.sinks.iter().any(|(id, _)| id.0.contains(' ') || id.1.contains(' ')) {
        Err(io::Error::other("a name contains a space"))
    } else {
        Ok(Histories::from_iter(contents.sinks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("../../tests/fixtures/version-1.roster");

    #[test]
    fn version_1_is_stable_and_may_have_a_bom() {
        let directory = tempfile::tempdir().unwrap();
        let sinks = Histories::from([(("cdn".into(), "pages".into()), "c0ffee".into())]);
        let mut file = RosterFile::load(directory.path(), "shop");
        file.save(sinks.clone());
        assert_eq!(fs::read_to_string(&file.path).unwrap(), FIXTURE.trim_end());
        fs::write(&file.path, format!("\u{feff} {FIXTURE}\r\n")).unwrap();
        assert_eq!(RosterFile::load(directory.path(), "shop").sinks, sinks);
    }

    #[test]
    fn unusable_file_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sinks.roster");
        for text in [
            &FIXTURE[..40],
            &FIXTURE.replace(":1", ":2"),
            &FIXTURE.replace("shop", "blog"),
            &FIXTURE.replace("cdn", "c n"),
        ] {
            fs::write(&path, text).unwrap();
            assert!(RosterFile::load(directory.path(), "shop").sinks.is_empty());
            assert_eq!(fs::read_to_string(path.with_extension("roster.invalid")).unwrap(), text);
        }
    }
}
