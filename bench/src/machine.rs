//! The hardware, commit and command line recorded with each result.

use std::process::{Command, Stdio};
use std::{env, fs, thread};

use serde::Serialize;

/// The machine on which a benchmark ran.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Machine {
    /// CPU model name.
    pub(crate) cpu: String,
    /// Number of cores available to this process.
    pub(crate) cores: usize,
    /// Kernel release.
    pub(crate) kernel: String,
}

/// Describes the current machine.
#[must_use]
pub(crate) fn describe() -> Machine {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpuinfo
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split_once(':'))
        .map_or_else(|| env::consts::ARCH.to_owned(), |(_, name)| name.trim().to_owned());
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Machine {
        cpu,
        cores: thread::available_parallelism().map_or(1, usize::from),
        kernel: kernel.trim().to_owned(),
    }
}

/// Returns the source tree's commit, marked if the tree is dirty, or `None` if git is unavailable.
#[must_use]
pub(crate) fn commit() -> Option<String> {
    let output = Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR")])
        .args(["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"])
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Returns the command line, without the program's directory.
#[must_use]
pub(crate) fn command() -> String {
    let mut args: Vec<String> = env::args().collect();
    if let Some(program) = args.first_mut() {
        *program = "weft-bench".to_owned();
    }
    args.join(" ")
}
