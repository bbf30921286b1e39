//! A row of the system's process table.

use rustix::process::Pid;

/// A process that has not ended.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) name: String,
}

impl Process {
    pub(super) fn parse([pid, parent, group]: [&str; 3], name: &str) -> Option<Self> {
        let pid = Pid::from_raw(pid.parse().ok().filter(|&pid| pid > 0)?)?;
        Some(Self {
            pid,
            parent: parent.parse().ok()?,
            group: group.parse().ok()?,
            name: name.into(),
        })
    }
}
