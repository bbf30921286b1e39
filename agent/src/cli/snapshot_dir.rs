//! Prepares and locks the agent's snapshot directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::exit::{AGENT, CONFIG, Failure};
use crate::config::AgentConfig;

/// Creates the configured directory, checks that it is writable and locks it.
///
/// The lock lasts until the returned file is dropped. It keeps a second agent from overwriting this
/// one's snapshots with older values.
pub(super) fn claim(config: &AgentConfig) -> Result<Option<File>, Failure> {
    let Some(dir) = &config.replicated_dir.value else { return Ok(None) };
    let (origin, shown) = (&config.replicated_dir.origin, dir.display());
    let directory = prepare(dir).map_err(|error| {
        Failure::new(CONFIG, format!("{origin}: cannot write snapshots to {shown}: {error}"))
    })?;
    if config.namespaces().is_empty() && config.sinks.is_empty() {
        return Ok(None);
    }
    // Any other error means that the file system does not support locks, which must not prevent
    // startup.
    if flock(&directory, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
        let problem = "is in use by another agent; give each agent its own directory";
        return Err(Failure::new(AGENT, format!("{origin}: {shown} {problem}")));
    }
    Ok(Some(directory))
}

fn prepare(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let probe = dir.join(format!(".{}.probe", std::process::id()));
    fs::write(&probe, [])?;
    fs::remove_file(probe)?;
    File::open(dir)
}
