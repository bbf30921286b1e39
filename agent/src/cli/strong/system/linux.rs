//! Supervision with `timerfd`, a child subreaper and `/proc`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use rustix::process::{
    Signal, WaitId, WaitIdOptions, getpid, set_child_subreaper, set_parent_process_death_signal,
    waitid,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::net::unix::pipe::Receiver;

use super::process::Process;
use crate::cli::strong::clock::now;

/// A timer on the clock of [`now`]. Tokio's timers stand still while the host is suspended.
pub(crate) struct Timer(Receiver);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // The timer is read like a pipe, and registering it as one needs no unsafe code.
        Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Waits until [`now`] reaches `deadline`. Cancel safe.
    pub(crate) async fn sleep_until(&self, deadline: Duration) -> io::Result<()> {
        let it_value = deadline.try_into().map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &setting)?;
        while now() < deadline {
            self.0.readable().await?;
            // Clears the readiness, which an earlier setting may have left.
            drop(self.0.try_read(&mut [0; 8]));
        }
        Ok(())
    }
}

/// Returns a path to this program that is valid even if an upgrade has replaced the binary.
pub(crate) fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Makes orphaned descendants children of this process, which can then wait for their end.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Has the kernel kill this process when the thread that started it ends. That outlasts `exec`, but
/// not a change of user or group, and children do not inherit it.
pub(crate) fn die_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Returns whether a process that [adopts orphans](adopt_orphans) has any descendant.
pub(crate) fn may_have_descendants() -> bool {
    let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    waitid(WaitId::All, peek).is_ok()
}

/// Lists the running processes, unless `/proc` is missing.
pub(crate) fn processes() -> Option<Vec<Process>> {
    let own_id = fs::read_link("/proc/self").ok()?;
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let numbered = entries.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit());
    let stats = numbered.filter_map(|entry| fs::read(entry.path().join("stat")).ok());
    let all = stats.filter_map(|stat| parse_stat(&String::from_utf8_lossy(&stat)));
    if own_id.as_os_str() == &*std::process::id().to_string() {
        Some(all.collect())
    } else {
        translate(all)
    }
}

/// Selects and renumbers the processes of this PID namespace, if `/proc` shows an outer one.
fn translate(all: impl Iterator<Item = Process>) -> Option<Vec<Process>> {
    let namespace = fs::read_link("/proc/self/ns/pid").ok()?;
    let mut ids = BTreeMap::new();
    let inner = Vec::from_iter(all.filter_map(|outer| {
        let pid = outer.pid.as_raw_pid();
        fs::read_link(format!("/proc/{pid}/ns/pid")).ok().filter(|it| *it == namespace)?;
        let status = fs::read(format!("/proc/{pid}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let last = |field| status.lines().find(|it| it.starts_with(field))?.rsplit('\t').next();
        let process =
            Process::parse([last("NSpid:")?, last("PPid:")?, last("NSpgid:")?], &outer.name)?;
        ids.insert(pid, process.pid.as_raw_pid());
        Some(process)
    }));
    let with_parent = |it: Process| Process { parent: *ids.get(&it.parent).unwrap_or(&0), ..it };
    Some(inner.into_iter().map(with_parent).collect())
}

fn parse_stat(stat: &str) -> Option<Process> {
    let (pid, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;
    let fields = Vec::from_iter(rest.split(' ').take(18));
    let [state, parent, group, .., threads] = fields[..] else { return None };
    // A process whose first thread has exited shows as a zombie while its other threads run.
    let has_ended = matches!((state, threads), ("Z" | "X", "0" | "1"));
    Process::parse([pid, parent, group], name).filter(|_| !has_ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_cannot_imitate_other_fields() {
        let stat = |state, threads| {
            format!("7 (a) Z 1 (1) {state} 5 6 0 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 9")
        };
        let process = parse_stat(&stat("S", 1)).unwrap();
        assert_eq!((process.parent, process.group, &*process.name), (5, 6, "a) Z 1 (1"));
        assert!(parse_stat(&stat("Z", 1)).is_none() && parse_stat(&stat("Z", 2)).is_some());
    }
}
