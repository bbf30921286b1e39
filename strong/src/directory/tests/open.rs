//! Tests of opening a directory on the real file system.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::{TempDir, tempdir};

use super::{COMMIT_BIT, assert_fails, content, fill, model, sample};
use crate::directory::error::Cause;
use crate::directory::tables::HEADER;
use crate::directory::{DATABASE_FILE, MARKER_FILE, NEW_DATABASE_FILE};
use crate::{Directory, DiskWrite, HardState, Stored};

const REMEDY: &str = "move it away and restart the voter with an empty directory";

fn filled() -> TempDir {
    let directory = tempdir().expect("a temporary directory is created");
    fill(directory.path(), &sample::writes());
    directory
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("the file is read");
    change(&mut bytes);
    fs::write(path, bytes).expect("the file is written");
}

#[test]
fn missing_directory_is_created_for_its_owner_only() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("var/weft");
    assert_eq!(content(&path, "a").unwrap(), Stored::default());
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);
    let files = fs::read_dir(&path).unwrap().map(|file| mode(&file.unwrap().path()));
    assert_eq!(files.collect::<Vec<_>>(), [0o600; 2]);
}

#[test]
fn content_survives_reopening() {
    assert_eq!(content(filled().path(), "a").unwrap(), model(&sample::writes()));
}

#[test]
fn interrupted_creation_starts_again() {
    let directory = tempdir().unwrap();
    fs::write(directory.path().join(MARKER_FILE), "").unwrap();
    fs::write(directory.path().join(NEW_DATABASE_FILE), "partial").unwrap();
    assert_eq!(content(directory.path(), "a").unwrap(), Stored::default());
}

#[test]
fn database_opens_without_its_marker() {
    let directory = filled();
    fs::remove_file(directory.path().join(MARKER_FILE)).unwrap();
    assert_eq!(content(directory.path(), "a").unwrap(), model(&sample::writes()));
}

#[test]
fn directory_of_another_voter_is_refused() {
    let directory = filled();
    let path = directory.path().to_str().unwrap();
    assert_fails(content(directory.path(), "b"), &[path, r#"belongs to the voter "a""#]);
}

#[test]
fn open_directory_is_locked() {
    let directory = tempdir().unwrap();
    let first = Directory::open(directory.path(), "a").unwrap();
    assert_fails(content(directory.path(), "a"), &["a running voter is using it"]);
    // Deleting a lock file is a common reflex, and must not admit a second voter.
    fs::remove_file(directory.path().join(MARKER_FILE)).unwrap();
    assert_fails(content(directory.path(), "a"), &["a running voter is using it"]);
    drop(first);
    content(directory.path(), "a").unwrap();
}

#[test]
fn later_format_is_refused() {
    let directory = filled();
    let (marker, database) =
        (directory.path().join(MARKER_FILE), directory.path().join(DATABASE_FILE));
    let before = fs::read(&database).unwrap();
    fs::write(&marker, "weft voter directory, format 2\nanything").unwrap();
    assert_fails(content(directory.path(), "a"), &["format version 2", "a later one"]);
    assert!(fs::read(&database).unwrap() == before, "the database was changed");

    fs::remove_file(marker).unwrap();
    let txn = redb::Database::open(database).unwrap().begin_write().unwrap();
    txn.open_table(HEADER).unwrap().insert("version", &[3][..]).unwrap();
    txn.commit().unwrap();
    assert_fails(content(directory.path(), "a"), &["format version 3"]);
}

#[test]
fn missing_empty_or_truncated_database_is_corrupt() {
    let directory = filled();
    let database = directory.path().join(DATABASE_FILE);
    let bytes = fs::read(&database).unwrap();
    for len in [0, 1, 9, 100, 4_096, 8_192, bytes.len() / 2, bytes.len() - 1] {
        fs::write(&database, &bytes[..len]).unwrap();
        assert_fails(content(directory.path(), "a"), &["is corrupt", REMEDY]);
    }
    for filler in [0, b'x'] {
        fs::write(&database, vec![filler; bytes.len()]).unwrap();
        assert_fails(content(directory.path(), "a"), &["is corrupt", REMEDY]);
    }
    fs::remove_file(database).unwrap();
    assert_fails(content(directory.path(), "a"), &["voter.redb is missing", REMEDY]);
}

#[test]
fn malformed_marker_is_corrupt() {
    let directory = filled();
    edit(&directory.path().join(MARKER_FILE), |bytes| bytes.truncate(40));
    assert_fails(content(directory.path(), "a"), &["lock file is malformed", REMEDY]);
}

#[test]
fn older_copy_of_the_database_is_corrupt() {
    let directory = filled();
    let database = directory.path().join(DATABASE_FILE);
    let copy = fs::read(&database).unwrap();
    fill(directory.path(), &[DiskWrite::default()]);
    fs::write(database, copy).unwrap();
    assert_fails(content(directory.path(), "a"), &["only 2 of 3 completed writes", REMEDY]);
}

#[test]
fn bit_flip_that_selects_the_previous_commit_is_corrupt() {
    let (running, crashed) = (tempdir().unwrap(), tempdir().unwrap());
    let (mut directory, _) = Directory::open(running.path(), "a").unwrap();
    sample::writes().iter().for_each(|write| directory.write(write).unwrap());
    for file in [DATABASE_FILE, MARKER_FILE] {
        fs::copy(running.path().join(file), crashed.path().join(file)).unwrap();
    }
    edit(&crashed.path().join(DATABASE_FILE), |bytes| {
        bytes[COMMIT_BIT / 8] ^= 1 << (COMMIT_BIT % 8)
    });
    assert_fails(content(crashed.path(), "a"), &["only 1 of 2 completed writes"]);
}

#[test]
fn inconsistent_content_is_corrupt() {
    let [first, second] = sample::writes();
    let from =
        |at: usize| DiskWrite { entries: second.entries[at..].to_vec(), ..DiskWrite::default() };
    let mut short = from(0);
    short.entries.truncate(2);
    let hard_state = Some(HardState { term: 3, vote: 0, commit: sample::INDEX + 3 });
    let cases = [
        (vec![first.clone(), from(1)], "log entry 22 follows entry 20"),
        (vec![first.clone(), short.clone(), from(3)], "log entry 24 follows entry 22"),
        (vec![first.clone(), DiskWrite { hard_state, ..short }], "entry 23 is committed"),
        (vec![DiskWrite { snapshot: None, ..first.clone() }, from(0)], "no position in the log"),
        (vec![DiskWrite { identity: None, ..first }], "belongs to no group"),
    ];
    for (writes, phrase) in cases {
        let directory = tempdir().unwrap();
        fill(directory.path(), &writes);
        assert_fails(content(directory.path(), "a"), &[phrase, REMEDY]);
    }
}

#[test]
fn path_of_a_file_is_refused() {
    let directory = tempdir().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, "text").unwrap();
    assert_fails(content(&file, "a"), &["not a directory", "use another path"]);
    assert_fails(content(&file.join("below"), "a"), &["ot a directory", "use another path"]);
    assert_fails(content(Path::new(""), "a"), &["check the path"]);
}

/// The tests may run as root, which no file mode restricts.
#[test]
fn denied_permission_names_the_remedy() {
    let cause = Cause::from(redb::Error::Io(io::Error::from(ErrorKind::PermissionDenied)));
    assert_fails(Err::<(), _>(cause.during("open", None)), &["permission denied", "its owner"]);
}
