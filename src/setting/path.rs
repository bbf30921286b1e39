//! Paths in settings, which may start with `~`.

use std::path::{Path, PathBuf};

/// `PATH_MAX` on Linux. It also bounds the messages that contain a path.
const PATH_BYTES_MAX: usize = 4096;

/// Expands a leading `~` in the path of a file to read, unless only the literal path exists.
///
/// Shells do not expand it in `--flag=~/file` or in quoted values.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    check_length(path)?;
    match in_home(path) {
        Some(Ok(expanded)) if expanded.exists() || !path.exists() => Ok(expanded),
        Some(Err(problem)) if !path.exists() => Err(problem),
        _ => Ok(path.to_owned()),
    }
}

/// Rejects a path that is too long to open.
pub fn check_length(path: &Path) -> Result<(), String> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(format!("the path exceeds the limit of {PATH_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// Returns `None` if the path does not start with `~`.
pub fn in_home(path: &Path) -> Option<Result<PathBuf, String>> {
    if !path.to_string_lossy().starts_with('~') {
        return None;
    }
    let Ok(rest) = path.strip_prefix("~") else {
        return Some(Err("cannot expand ~USER: use ~/ or an absolute path".to_owned()));
    };
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let unknown = || "cannot expand ~ without a home directory: use an absolute path".to_owned();
    Some(home.map(|home| home.join(rest)).ok_or_else(unknown))
}
