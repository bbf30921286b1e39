//! Supervision by polling, for systems other than Linux.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::process::Process;
use crate::cli::strong::clock::{now, until};

pub(crate) use std::env::current_exe as own_executable;

/// How late the timer can notice a deadline that passed while the host was suspended.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A timer on the clock of [`now`]. Tokio's timers stand still while the host is suspended.
pub(crate) struct Timer;

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Waits until [`now`] reaches `deadline`. Cancel safe.
    pub(crate) async fn sleep_until(&self, deadline: Duration) -> io::Result<()> {
        while now() < deadline {
            tokio::time::sleep(until(deadline).min(CLOCK_POLL_INTERVAL)).await;
        }
        Ok(())
    }
}

/// Does nothing, because orphans always become children of `init`.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(())
}

/// Does nothing, because POSIX has no signal for the death of a parent.
pub(crate) fn die_with_parent() -> io::Result<()> {
    Ok(())
}

/// Returns `true`, because only the process table shows orphans.
pub(crate) const fn may_have_descendants() -> bool {
    true
}

/// Lists the running processes, unless `ps` fails.
pub(crate) fn processes() -> Option<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-opid=", "-oppid=", "-opgid=", "-ostate=", "-oucomm="]);
    let ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().ok()?;
    let own = ps.id().to_string();
    let output = ps.wait_with_output().ok().filter(|output| output.status.success())?;
    let parse = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [pid, parent, group, state, ref name @ ..] if pid != own && !state.starts_with('Z') => {
            Process::parse([pid, parent, group], &name.join(" "))
        }
        _ => None,
    };
    Some(String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect())
}
