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

/// More than the beginning of a backup that names its group.
const BEGINNING_BYTES: u64 = 64;

/// Save all strong values in a file.
///
/// The file is a consistent copy of the state, for `weft strong recover --from`. It replaces an
/// existing file only once it is complete, and keeps a backup of another group as FILE.GROUP. It is
/// not encrypted, and only its owner can read it.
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
    keep_other_group(path, BackupFile::group_of(&beginning))?;
    let bytes = weft::replace_file(path, |file| io::copy(&mut beginning.chain(content), file))?;
    // Unlike a snapshot, a backup fails if its directory cannot be synced.
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(bytes)
}

fn read_beginning(content: impl Read) -> io::Result<Vec<u8>> {
    let mut beginning = Vec::new();
    content.take(BEGINNING_BYTES).read_to_end(&mut beginning).map(|_| beginning)
}

/// Copies the file at `path` if it is a backup of another group. After the loss of all voters, a
/// scheduled backup of their empty successors would otherwise replace the last copy of the data.
fn keep_other_group(path: &Path, group: Option<u64>) -> io::Result<()> {
    let old = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        file => BackupFile::group_of(&read_beginning(file?)?),
    };
    let Some(old) = old.filter(|_| old != group) else { return Ok(()) };
    let mut copy = path.as_os_str().to_owned();
    copy.push(format!(".{old:016x}"));
    weft::replace_file(Path::new(&copy), |file| io::copy(&mut File::open(path)?, file))?;
    output::warn(&format!("the previous backup is of another group, and was kept as {copy:?}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_backup_keeps_the_previous_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        assert_eq!(write_atomically(&path, &b"old"[..]).unwrap(), 3);

        let unreadable = File::open(directory.path()).unwrap();
        write_atomically(&path, [1; 100].chain(unreadable)).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
