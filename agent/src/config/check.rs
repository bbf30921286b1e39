//! Checks the seed files and the directories of a configuration, without starting an agent.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use weft::mesh::SeedSpec;

use super::error::ConfigError;
use super::settings::AgentConfig;

/// Checks that seed files are readable and valid, and that the directories can be written.
///
/// Returns a warning for each seed file that is empty, which is normal before a cluster starts.
pub(crate) fn check_paths(config: &AgentConfig) -> Result<Vec<String>, ConfigError> {
    let mut warnings = Vec::new();
    let origin = &config.seeds.origin;
    for seed in &config.seeds.value {
        let Ok(SeedSpec::File(path)) = seed.parse() else { continue };
        match SeedSpec::check_file(&path) {
            Ok(warning) => warnings.extend(warning.map(|text| format!("{origin}: {text}"))),
            Err(problem) => return Err(ConfigError::BadValue { origin: origin.clone(), problem }),
        }
    }
    if let Some(directory) = &config.replicated_dir.value {
        check_writable(directory).map_err(|error| ConfigError::BadValue {
            origin: config.replicated_dir.origin.clone(),
            problem: format!("cannot write snapshots to {}: {error}", directory.display()),
        })?;
    }
    check_strong_dir(config)?;
    Ok(warnings)
}

/// Checks that the voter directory, if one is set, is writable or can be created.
pub(crate) fn check_strong_dir(config: &AgentConfig) -> Result<(), ConfigError> {
    let Some(directory) = &config.strong_dir.value else { return Ok(()) };
    check_writable(directory).map_err(|error| ConfigError::BadValue {
        origin: config.strong_dir.origin.clone(),
        problem: format!(
            "cannot write to the voter directory {}: {error}; choose a directory that the agent's \
             user can write",
            directory.display()
        ),
    })
}

/// Writes a temporary file in the directory, or in its nearest ancestor if it does not exist yet.
///
/// Creating the directory here could give it the wrong owner.
fn check_writable(directory: &Path) -> io::Result<()> {
    let directory = Path::new(".").join(directory);
    let is_missing =
        |path: &&Path| path.symlink_metadata().is_err_and(|e| e.kind() == ErrorKind::NotFound);
    let existing = directory.ancestors().find(|path| !is_missing(path)).unwrap_or(&directory);
    let probe = existing.join(format!(".weft-check.{}", std::process::id()));
    File::create_new(&probe)?;
    fs::remove_file(probe)
}
