//! Running other programs.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

/// Makes a file readable for PostgreSQL's programs, which under root run as another user.
pub(super) fn share(file: &Path) -> Result<()> {
    Ok(fs::set_permissions(file, Permissions::from_mode(0o644))?)
}

/// Returns the standard output of a command that must succeed.
pub(super) async fn output_of(mut command: Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = tokio::task::spawn_blocking(move || command.output()).await?;
    let output = output.with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
