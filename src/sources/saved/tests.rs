//! Tests of the file and its thread. `agent/tests/source/followers.rs` restarts real peers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::tempdir;
use weft_proto::id::{ClusterName, Label};

use super::*;
use crate::sources::entries::Entry;

fn cluster() -> ClusterName {
    ClusterName::new("shop").unwrap()
}

fn file_in(directory: impl AsRef<Path>) -> SourceFile {
    SourceFile::new(directory.as_ref(), &cluster())
}

/// Takes the ID, stamp and retirement of each entry.
fn entries(list: &[(u8, u64, bool)]) -> Entries {
    Entries::from_iter(list.iter().map(|&(id, stamp, is_retired)| {
        let label = format!("public.\"Table {id}\" of db:5432/shop (namespace users)");
        (format!("weft.source.1.{id}"), Entry { stamp, is_retired, mapping: 11, label })
    }))
}

#[test]
fn version_1_keeps_its_name_and_contents() {
    let (directory, expected) = (tempdir().unwrap(), entries(&[(1, 10, false), (2, 20, true)]));
    assert!(file_in(&directory).save(&expected));
    let fixture = file_in(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/snapshots")).path;
    assert_eq!(fs::read(file_in(&directory).path).unwrap(), fs::read(fixture).unwrap());
    assert_eq!(load(&[file_in(&directory)]), expected);
}

#[test]
fn outdated_process_or_copy_undoes_nothing() {
    let (shared, other) = (tempdir().unwrap(), tempdir().unwrap());
    assert!(file_in(&shared).save(&entries(&[(1, 10, true), (2, 20, false)])));
    for directory in [&shared, &other] {
        assert!(file_in(directory).save(&entries(&[(1, 10, false), (3, 30, false)])));
    }
    let expected = entries(&[(1, 10, true), (2, 20, false), (3, 30, false)]);
    assert_eq!(load(&[file_in(&shared), file_in(&other)]), expected);
}

#[test]
fn other_clusters_and_regions_leave_the_file_alone() {
    let (directory, own) = (tempdir().unwrap(), entries(&[(1, 10, false)]));
    assert!(file_in(&directory).save(&own));
    for other in
        [ClusterName::new("blog").unwrap(), cluster().of_region(&Label::new("eu").unwrap())]
    {
        assert!(load(&[SourceFile::new(directory.path(), &other)]).is_empty());
    }
    assert_eq!(load(&[file_in(&directory)]), own);
}

#[test]
fn every_truncation_and_changed_byte_is_set_aside() {
    let directory = tempdir().unwrap();
    assert!(file_in(&directory).save(&entries(&[(1, 10, false)])));
    let path = file_in(&directory).path;
    let intact = fs::read(&path).unwrap();
    for at in 0..intact.len() {
        let mut changed = intact.clone();
        changed[at] ^= 1;
        for damaged in [&intact[..at], &changed] {
            fs::write(&path, damaged).unwrap();
            assert!(load(&[file_in(&directory)]).is_empty());
            assert_eq!(fs::read(path.with_extension("invalid")).unwrap(), damaged);
        }
    }
}

#[test]
fn failed_save_succeeds_later_in_a_private_directory() {
    let (directory, own) = (tempdir().unwrap(), entries(&[(1, 10, false)]));
    let parent = directory.path().join("parent");
    let mut file = file_in(parent.join("state"));
    fs::write(&parent, "").unwrap();
    assert!(!file.save(&own));
    fs::remove_file(&parent).unwrap();
    assert!(file.save(&own));
    assert_eq!(fs::metadata(parent).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn thread_saves_the_last_entries_to_every_usable_file_before_it_ends() {
    let (first, second) = (tempdir().unwrap(), tempdir().unwrap());
    let saver =
        Saver::start(vec![file_in(&first), file_in("/dev/null"), file_in(&second)]).unwrap();
    for stamp in 1..=100 {
        assert_eq!(saver.submit(&entries(&[(1, stamp, false)])), SAVING);
    }
    // Unlike `finish`, this does not depend on the disk's speed.
    drop(saver.wake);
    saver.finished.recv().unwrap_err();
    assert_eq!(lock(&saver.latest).state, SAVE_FAILED);
    for directory in [first, second] {
        assert_eq!(load(&[file_in(&directory)]), entries(&[(1, 100, false)]));
    }
}
