//! Tests of the backup file.

use std::fs;

use super::{assert_fails, sample};
use crate::Backup;
use crate::directory::backup::frame;

#[test]
fn encoding_round_trips() {
    assert_eq!(Backup::decode(&sample::backup().encode()).unwrap(), sample::backup());
}

#[test]
fn every_truncation_is_reported() {
    let bytes = sample::backup().encode();
    assert_fails(Backup::decode(&[]), &["is empty"]);
    for len in 1..bytes.len() {
        assert_fails(Backup::decode(&bytes[..len]), &["is truncated", "use another copy"]);
    }
}

#[test]
fn every_bit_flip_is_reported() {
    let bytes = sample::backup().encode();
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let phrase = match bit / 8 {
            ..12 => "not a Weft backup",
            12..16 => "format version",
            16..24 => "use another copy",
            _ => "checksum does not match",
        };
        assert_fails(Backup::decode(&damaged), &[phrase]);
    }
}

#[test]
fn appended_bytes_are_reported() {
    let bytes = [sample::backup().encode(), b"\n".to_vec()].concat();
    assert_fails(Backup::decode(&bytes), &["is corrupt"]);
}

#[test]
fn malformed_body_with_valid_checksum_is_refused() {
    assert_fails(Backup::decode(&frame(&[0xff; 40])), &["malformed"]);
    let mut backup = sample::backup();
    backup.rows.remove(0);
    assert_fails(Backup::decode(&backup.encode()), &["no single revision"]);
}

#[test]
fn file_errors_name_the_path() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("nightly");
    assert_fails(Backup::read(&path), &["nightly", "check the path"]);
    assert_fails(Backup::read(directory.path()), &["directory", "check the path"]);
    fs::write(&path, r#"{"error": "unauthorized"}"#).unwrap();
    assert_fails(Backup::read(&path), &["nightly", "not a Weft backup"]);
}
