//! `weft strong backup`: saves the group's state in a file.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use serde_json::json;

use super::group::SlowConnectionArgs;
use crate::cli::exit::{EXIT_CODES_HELP, Failure, USAGE};
use crate::cli::output::{self, Format, printable};
use crate::cli::query::Target;
use crate::http::types::SCHEMA;

/// Save all strong values in a file.
///
/// The file is a consistent copy of the state, for `weft strong recover --from`. It replaces an
/// existing file only once it is complete. It is not encrypted, and only its owner can read it.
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
    let bytes = weft::replace_file(path, |file| io::copy(&mut content, file))?;
    // Unlike a snapshot, a backup fails if its directory cannot be synced.
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(bytes)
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
        write_atomically(&path, b"new".chain(unreadable)).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
