//! Resolves path settings: expands `~`, and makes a file's paths relative to its directory.
//!
//! Version 0.1.3 fell back on the same path in the working directory. Such a path is refused,
//! because the agent would otherwise start without its seeds or stored state.

use std::fs;
use std::path::{Path, PathBuf};

pub(super) use weft::setting::path::expand_home;
use weft::setting::path::{check_length, in_home};

use super::schema::SettingSource;

/// The kind of object that a path setting names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathKind {
    File,
    SnapshotDirectory,
    VoterDirectory,
    /// A path for which the working directory is not checked.
    Plain,
}

/// Returns the path that a setting refers to, and a warning if it may not be the intended one.
pub(super) fn resolve(
    given: &Path,
    kind: PathKind,
    origin: &SettingSource,
) -> Result<(PathBuf, Option<String>), String> {
    check_length(given)?;
    let intended = in_home(given).unwrap_or_else(|| beside_file(given, origin))?;
    let shown = given.display();
    if is_misplaced(given, &intended, kind) {
        let misplaced = std::env::current_dir().unwrap_or_default().join(given);
        return Err(format!(
            "{shown} means {}, but in the working directory {} exists; move it, or set an \
             absolute path",
            intended.display(),
            misplaced.display()
        ));
    }
    let warning = given
        .to_string_lossy()
        .starts_with('$')
        .then(|| format!("{shown} is used literally, because variables in paths are not expanded"));
    Ok((intended, warning))
}

/// Returns whether the working directory has what the agent will look for at `intended`.
fn is_misplaced(given: &Path, intended: &Path, kind: PathKind) -> bool {
    let Ok(literal) = Path::new(".").join(given).canonicalize() else { return false };
    if intended.canonicalize().is_ok_and(|intended| intended == literal) {
        return false;
    }
    let has_only_copy =
        |is_state: fn(&str) -> bool| contains(&literal, is_state) && !contains(intended, is_state);
    match kind {
        PathKind::File => !intended.exists(),
        PathKind::SnapshotDirectory => {
            // Version 0.1.3 preferred these snapshots to any at `intended`, which may be stale.
            let has_snapshots = contains(&literal, |name| name.contains(".held"));
            // It also used an empty directory, unless an unexpanded `~` had created that.
            let is_only_directory = !intended.exists() && in_home(given).is_none();
            has_snapshots || is_only_directory || has_only_copy(is_service_state)
        }
        PathKind::VoterDirectory => has_only_copy(|name| name == "voter.redb"),
        PathKind::Plain => false,
    }
}

/// The result is absolute if it differs from `given`, so that `config print` can be saved anywhere.
fn beside_file(given: &Path, origin: &SettingSource) -> Result<PathBuf, String> {
    let SettingSource::File { path, .. } = origin else { return Ok(given.to_owned()) };
    match Path::new(path).parent() {
        Some(directory) if given.is_relative() && directory != Path::new("") => {
            std::path::absolute(directory.join(given))
                .map_err(|error| format!("cannot resolve the relative path: {error}"))
        }
        _ => Ok(given.to_owned()),
    }
}

/// Returns whether a file in the snapshot directory belongs to sinks, a gateway or sources.
fn is_service_state(name: &str) -> bool {
    name.ends_with(".sink")
        || name.starts_with("sources-v1-")
        || matches!(name, "sinks.roster" | "gateway.state")
}

fn contains(directory: &Path, is_match: fn(&str) -> bool) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| is_match(&entry.file_name().to_string_lossy()))
}
