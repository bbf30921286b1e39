//! Lends the controlling terminal to a command.
//!
//! The command has its own process group, and only the foreground group may read the terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _};

use rustix::process::{Pid, getpgrp, getpid, setpgid};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// Returns whether there is a terminal with a foreground group. Without one, process groups need
/// not be looked up, which fails for a group outside this PID namespace.
pub(super) fn exists() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal).is_ok())
}

/// Returns whether this process is a whole interactive job, so that no other process of its group
/// needs the terminal. A script or a pipeline keeps it, and so receives Ctrl-C, until the command
/// tries to use it.
pub(super) fn is_sole_user() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal() && exists() && getpgrp() == getpid()
}

/// Moves the command to the foreground if this process is there. Returns whether the command is in
/// the foreground.
pub(super) fn lend(command: Pid) -> bool {
    let Ok(terminal) = File::open("/dev/tty") else { return false };
    tcgetpgrp(&terminal).is_ok_and(|foreground| {
        foreground == command || (foreground == getpgrp() && tcsetpgrp(&terminal, command).is_ok())
    })
}

/// Returns the terminal to the group `lender` if the command has it. The caller must lead its own
/// process group, and must not have reaped the command yet.
pub(super) fn give_back(command: Pid, lender: Pid) {
    let Ok(terminal) = File::open("/dev/tty") else { return };
    // SIGTTOU stops a background process that changes the foreground group, so this process joins
    // the foreground for the call. The calls fail only if the terminal or the lender is gone.
    if tcgetpgrp(&terminal) == Ok(command) && setpgid(None, Some(command)).is_ok() {
        _ = tcsetpgrp(&terminal, lender);
        _ = setpgid(None, None);
    }
}
