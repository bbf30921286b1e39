//! Safe reading of user-specified files, such as configuration, secrets and seed lists.
//!
//! Only regular files are accepted, because opening a pipe can block forever and a device may never
//! end. Callers set a size limit.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use crate::text::{self, TextError};

/// Opens a regular file for reading, without blocking on another process.
///
/// # Errors
///
/// Fails if the path cannot be opened or is not a regular file.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        options.custom_flags(libc::O_NONBLOCK);
    }
    let file = options.open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file (it is a directory, pipe or device)"));
    }
    Ok(file)
}

/// Reads a regular file and [decodes](text::decode) it.
///
/// # Errors
///
/// Fails if the file cannot be [opened](open), read or decoded, or exceeds `bytes_max` bytes.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    text::read_to_string(open(path)?, bytes_max).map_err(|error| match error {
        TextError::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_text_accepts_only_regular_files_within_limit() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("file");
        std::fs::write(&path, "1234").expect("write file");
        assert_eq!(read_text(&path, 4).expect("file is within the limit"), "1234");
        assert!(read_text(&path, 3).expect_err("too long").to_string().contains("limit of 3"));
        assert!(read_text(dir.path(), 4).is_err());
        #[cfg(unix)]
        assert!(read_text(Path::new("/dev/zero"), 4).is_err());
    }
}
