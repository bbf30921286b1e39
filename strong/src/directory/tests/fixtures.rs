//! Files of format version 1, which every release must be able to read. They never change.

use std::fs;
use std::path::{Path, PathBuf};

use super::{content, fill, model, sample};
use crate::directory::{DATABASE_FILE, MARKER_FILE};
use crate::{Backup, BackupFile, DiskWrite, HardState};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v1").join(name)
}

#[test]
fn version_1_directory_opens_and_accepts_writes() {
    let copy = tempfile::tempdir().unwrap();
    for file in [DATABASE_FILE, MARKER_FILE] {
        fs::copy(fixture(file), copy.path().join(file)).unwrap();
    }
    // The payloads are compared as bytes, so this also pins the encoding of every kind of entry.
    let mut expected = model(&sample::writes());
    assert_eq!(content(copy.path(), "a").unwrap(), expected);

    expected.hard_state = HardState { term: 4, ..expected.hard_state };
    fill(
        copy.path(),
        &[DiskWrite { hard_state: Some(expected.hard_state), ..DiskWrite::default() }],
    );
    assert_eq!(content(copy.path(), "a").unwrap(), expected);
}

#[test]
fn version_1_backup_is_read() {
    assert_eq!(Backup::read(&fixture("backup")).unwrap(), sample::backup());
}

#[test]
fn backup_in_parts_has_format_1() {
    let file = fs::read(fixture("backup")).unwrap();
    assert_eq!(BackupFile::position_of(&file[..file.len() / 2]), Some((70, sample::REVISION)));
    assert_eq!(sample::backup().encode(), file);
    let mut backup = sample::backup();
    backup.rows.extend((0..9_000).map(|it| sample::value_row(&it.to_string(), "value", 1, None)));
    let file = BackupFile::from(backup.clone());
    let (size, parts) = (file.size(), Vec::from_iter(file));
    assert!(parts.len() > 1 && parts.concat().len() == size);
    assert_eq!(Backup::decode(&parts.concat()), Ok(backup));
}
