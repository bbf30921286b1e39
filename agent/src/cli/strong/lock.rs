//! `weft lock`: runs a command while holding a distributed lock.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Args;

use super::hold::{self, HoldArgs};
use crate::cli::exit::{EXIT_CODES_HELP, Failure, USAGE};

/// Run a command while holding a distributed lock.
///
/// Waits for the lock in a fair queue, runs the command without a shell, and releases the lock when
/// the command ends. The command inherits stdin, stdout and stderr, receives SIGINT, SIGTERM,
/// SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2 and SIGALRM, and determines the exit code. Processes that it
/// leaves behind may finish within --linger, and are otherwise reported and killed.
///
/// If the lock cannot be renewed, or this process is stopped or killed, everything that the command
/// started gets SIGTERM, and then SIGKILL before the lock can pass on. A frozen host can still act
/// late, so the command gets a fencing token in WEFT_FENCING_TOKEN. Tokens rise with each holder:
/// the protected resource should reject one that is lower than the highest it has seen.
///
/// Needs voters in the mesh (see `weft agent --voters`). Without a majority of them, the command is
/// not started, and `weft lock` fails after --timeout. Once queued, it waits through outages.
///
/// Locks are not reentrant. Signals that were ignored at the start, as under nohup, are not
/// forwarded, and Ctrl-Z is refused while the command runs. During the wait, SIGINT, SIGTERM,
/// SIGHUP and SIGQUIT leave the queue, and the other forwarded signals are ignored.
///
/// After a loss, SIGKILL follows SIGTERM by a tenth of --ttl, at most 5 s, and the exit code is 6.
/// A process can outlive the lock if it belongs to another user, as under sudo; if it is a daemon,
/// on macOS; if it is in another process group and there is no /proc; or if `weft lock` and its
/// supervisor process are both stopped. If both are killed, Linux kills the command but not its
/// children, so start a script's last step with `exec`. A request that was already sent can also
/// arrive late.
#[derive(Debug, Args)]
#[command(override_usage = "weft lock [OPTIONS] <NAME> -- <COMMAND>...", after_long_help = format!(
    "Examples:
  weft lock backup -- ./backup.sh
  weft lock nightly-report --no-wait -- ./report.py --date today
  weft lock deploy --wait 5m --ttl 30s -- sh -c 'deploy --token $WEFT_FENCING_TOKEN'

{EXIT_CODES_HELP}

Once it has the lock, `weft lock` exits with the command's code, with 128 + N if signal N ended the
command, with 126 if the command cannot be run, or with 127 if it does not exist."
))]
pub(in crate::cli) struct LockArgs {
    /// Name of the lock
    #[arg(value_name = "NAME")]
    name: String,
    /// A command without the `--` before it, accepted only to explain the mistake.
    #[arg(hide = true)]
    misplaced: Vec<OsString>,
    /// Program to run, and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    hold: HoldArgs,
}

pub(in crate::cli) fn run(args: &LockArgs) -> Result<ExitCode, Failure> {
    if args.command.is_empty() || !args.misplaced.is_empty() {
        let message =
            "give one name, then `--` and the command: weft lock NAME -- COMMAND [ARG...]";
        return Err(Failure::new(USAGE, message));
    }
    hold::run(&args.hold, &args.name, None, &args.command, |_| Ok(()))
}
