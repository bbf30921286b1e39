//! `weft strong backup`: saves the group's state in a file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use serde_json::json;
use weft::strong::BackupFile;

use super::group::SlowConnectionArgs;
use crate::cli::exit::{EXIT_CODES_HELP, Failure, USAGE};
use crate::cli::output::{self, Format, printable};
use crate::cli::query::Target;
use crate::http::types::SCHEMA;

/// More than the beginning of a backup that names its group and revision.
const BEGINNING_BYTES: u64 = 32 << 10;

/// Save all strong values in a file.
///
/// The file is a consistent copy of the state, for `weft strong recover --from`. It replaces an
/// existing file only once it is complete, and keeps a backup that is newer or of another group as
/// FILE.GROUP-REVISION. It is not encrypted, and only its owner can read it.
///
/// The JSON output has `file` and `bytes`.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:\n  weft strong backup /var/backups/weft.backup\n\n{EXIT_CODES_HELP}"
))]
pub(super) struct BackupArgs {
    /// File to write
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    connection: SlowConnectionArgs,
}

pub(super) fn run(args: &BackupArgs) -> Result<ExitCode, Failure> {
    let file = args.file.to_string_lossy();
    // The rename would replace a device, a pipe or a link instead of writing to it.
    let path = fs::canonicalize(&args.file).or_else(|_| std::path::absolute(&args.file));
    let path = path.with_context(|| format!("cannot resolve {file}"))?;
    if file == "-" || fs::symlink_metadata(&path).is_ok_and(|metadata| !metadata.is_file()) {
        let message = format!("{file} is not a regular file; give the path of the file to write");
        return Err(Failure::new(USAGE, message));
    }
    if path.ends_with("voter.redb") || path.ends_with("voter.lock") {
        return Err(Failure::new(
            USAGE,
            format!("{file} is the name of a voter's file; use another"),
        ));
    }

    let group = args.connection.group()?;
    let body = group.client.stream(group.timed(Target::new("/v1/strong/backup")).as_str(), &[])?;
    let bytes = write_atomically(&path, body.into_reader())
        .with_context(|| format!("cannot save the backup as {file}"))?;

    let format = args.connection.client.output;
    let line = match format {
        Format::Table => format!("saved {bytes} bytes in {}", printable(&file)),
        Format::Json => json!({ "schema": SCHEMA, "file": file, "bytes": bytes }).to_string(),
    };
    output::print_as(format, &format!("{line}\n"))?;
    Ok(ExitCode::SUCCESS)
}

/// Replaces the file at an absolute path durably, or leaves it unchanged. Returns its size.
fn write_atomically(path: &Path, mut content: impl Read) -> io::Result<u64> {
    let beginning = read_beginning(&mut content)?;
    keep_other_history(path, BackupFile::position_of(&beginning))?;
    let bytes =
        weft::atomic_file::replace(path, |file| io::copy(&mut beginning.chain(content), file))?;
    // Unlike a snapshot, a backup fails if its directory cannot be synced.
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(bytes)
}

fn read_beginning(content: impl Read) -> io::Result<Vec<u8>> {
    let mut beginning = Vec::new();
    content.take(BEGINNING_BYTES).read_to_end(&mut beginning).map(|_| beginning)
}

/// Copies the backup at `path`, unless the one at the position `new` continues it. After a loss, a
/// scheduled backup would otherwise replace the last copy of the data.
fn keep_other_history(path: &Path, new: Option<(u64, u64)>) -> io::Result<()> {
    let old = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        file => BackupFile::position_of(&read_beginning(file?)?),
    };
    let is_other = |old: &(u64, u64)| new.is_none_or(|new| new.0 != old.0 || new.1 < old.1);
    let Some((group, revision)) = old.filter(is_other) else { return Ok(()) };
    let mut copy = path.as_os_str().to_owned();
    copy.push(format!(".{group:016x}-{revision}"));
    weft::atomic_file::replace(Path::new(&copy), |file| io::copy(&mut File::open(path)?, file))?;
    output::warn(&format!("the previous backup is newer or of another group; kept it as {copy:?}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_backup_is_kept_only_if_it_is_newer_or_of_another_group() {
        // The header, a group without members, one row, and that row's revision.
        let backup = |group, revision| {
            let body = [group, 0, 0, 1, 1, 0, 1, 1, revision, 0, 0, 0, 0, 0];
            [&b"weft backup\n\x01"[..], &[0; 11], &body].concat()
        };
        let directory = tempfile::tempdir().unwrap();
        for (group, revision, files) in [(1, 5, 1), (1, 6, 1), (1, 4, 2), (2, 9, 3)] {
            write_atomically(&directory.path().join("b"), &backup(group, revision)[..]).unwrap();
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), files);
        }
    }

    #[test]
    fn interrupted_backup_keeps_the_previous_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        assert_eq!(write_atomically(&path, &b"old"[..]).unwrap(), 3);

        let unreadable = File::open(directory.path()).unwrap();
        write_atomically(&path, vec![1; 1 << 16].chain(unreadable)).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
