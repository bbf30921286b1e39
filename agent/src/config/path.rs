//! Resolves path settings: expands `~`, and makes a file's paths relative to its directory.
//!
//! Earlier releases resolved every path against the working directory. That location stays in use,
//! with a warning, if the alternative would lose a file or snapshots.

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
    /// A path whose setting was never resolved against the working directory.
    Plain,
}

/// Returns the path that a setting refers to, and a warning if it may not be the intended one.
pub(super) fn resolve(
    given: &Path,
    kind: PathKind,
    origin: &SettingSource,
) -> Result<(PathBuf, Option<String>), String> {
    check_length(given)?;
    let home = in_home(given);
    let is_tilde = home.is_some();
    let intended = home.unwrap_or_else(|| beside_file(given, origin));
    let literal = Path::new(".").join(given);
    let is_distinct =
        |path: &PathBuf| path != given && path.canonicalize().ok() != literal.canonicalize().ok();
    let shown = given.display();
    let has_earlier_location = kind != PathKind::Plain && literal.exists();
    if !has_earlier_location || intended.as_ref().is_ok_and(|path| !is_distinct(path)) {
        let warning = given.to_string_lossy().starts_with('$').then(|| {
            format!("{shown} is used literally, because variables in paths are not expanded")
        });
        return Ok((intended?, warning));
    }

    let exists_only_here = !intended.as_ref().is_ok_and(|path| path.exists());
    let keep = match kind {
        PathKind::File | PathKind::Plain => exists_only_here,
        // An empty directory literally named `~` is a mistake of an earlier run, not a choice.
        PathKind::SnapshotDirectory => has_snapshots(&literal) || (exists_only_here && !is_tilde),
    };
    if keep {
        let instead =
            intended.map_or_else(|_| String::new(), |path| format!(", not {}", path.display()));
        let warning = format!(
            "using {shown} in the working directory, as earlier releases did{instead}; \
             move it or set an absolute path"
        );
        return Ok((given.to_owned(), Some(warning)));
    }
    let intended = intended?;
    let warning = (kind == PathKind::File).then(|| {
        format!(
            "using {}, not {shown} in the working directory as earlier releases did; \
             set an absolute path to choose one",
            intended.display()
        )
    });
    Ok((intended, warning))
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

fn has_snapshots(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().contains(".held"))
}
