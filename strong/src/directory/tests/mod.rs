//! Tests of directories, backups and recovery.

mod backup;
mod faults;
mod fixtures;
mod model;
mod open;
mod recover;
mod sample;

use std::fmt::Debug;
use std::path::Path;

use super::{Directory, DirectoryError};
use crate::disk::{DiskWrite, Stored};

/// The bit of a redb file that selects one of its last two commits. No checksum covers it.
const COMMIT_BIT: usize = 9 * 8;

/// Performs writes in the directory of the voter `a`, and closes it.
fn fill(path: &Path, writes: &[DiskWrite]) {
    let (mut directory, _) = Directory::open(path, "a").expect("the directory opens");
    writes.iter().for_each(|write| directory.write(write).expect("the write succeeds"));
}

fn content(path: &Path, name: &str) -> Result<Stored, DirectoryError> {
    Directory::open(path, name).map(|(_, stored)| stored)
}

fn model(writes: &[DiskWrite]) -> Stored {
    let mut stored = Stored::default();
    writes.iter().for_each(|write| stored.apply(write.clone()));
    stored
}

#[track_caller]
fn assert_fails(result: Result<impl Debug, DirectoryError>, phrases: &[&str]) {
    let text = result.expect_err("the call fails").to_string();
    for phrase in phrases {
        assert!(text.contains(phrase), "{text:?} lacks {phrase:?}");
    }
}
