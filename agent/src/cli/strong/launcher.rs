//! The child of the supervisor that becomes the command of `weft lock` or `weft elect`.
//!
//! Only a process itself can ask to die with its parent, and asking between `fork` and `exec` would
//! need unsafe code. The launcher starts during the wait for the lock, so it delays no handover.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Child, Command};
use std::time::Duration;

use super::control::{Control, Order, Report};
use super::{clock, system};

/// The exit codes that shells use for a command that they cannot start.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Waits for [`Order::Start`], and replaces this process with the command, which closes `control`.
pub(super) async fn run(
    mut control: Control,
    supervisor: u32,
    command: &[OsString],
) -> io::Result<()> {
    system::die_with_parent()?;
    // The request has no effect if the supervisor has already died.
    if parent_id() == supervisor
        && let Some((Order::Start { token, deadline, .. }, Some(stdin))) = control.receive().await
    {
        let mut builder = Command::new(&command[0]);
        builder.args(&command[1..]).env("WEFT_FENCING_TOKEN", token.to_string()).stdin(stdin);
        control.send(&exec(&mut builder, deadline), None);
    }
    Ok(())
}

/// Ends a launcher that has not become the command.
pub(super) fn dismiss(mut launcher: Child) -> io::Result<()> {
    launcher.kill()?;
    launcher.wait().map(drop)
}

/// Returns only if the deadline has passed or the command cannot start.
fn exec(command: &mut Command, deadline: Duration) -> Report {
    if clock::now() >= deadline {
        return Report::Killed;
    }
    let error = command.exec();
    let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
    Report::NotStarted { code, reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_not_started_after_the_deadline() {
        assert!(matches!(exec(&mut Command::new("false"), clock::now()), Report::Killed));
    }
}
