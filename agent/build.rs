//! Passes the commit that `weft` is built from to the compiler, as `WEFT_COMMIT`.
//!
//! The value is empty if the commit is unknown. Uncommitted changes are not marked, because that
//! would rebuild the agent after an edit to any file.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// `git archive` replaces this with the commit; see `.gitattributes`.
const ARCHIVED: &str = "$Format:%H$";

/// Fixed, unlike Git's abbreviations, so that all builds of one commit agree.
const DIGITS: usize = 12;

/// The length of a SHA-256 commit ID.
const OVERRIDE_BYTES_MAX: usize = 64;

fn main() {
    println!("cargo::rerun-if-env-changed=WEFT_COMMIT");
    // A service that embeds only the admin API has no use for the commit.
    if env::var_os("CARGO_FEATURE_CLI").is_none() {
        return;
    }
    let commit = from_environment()
        .or_else(|| abbreviate(ARCHIVED))
        .or_else(from_package)
        .or_else(from_checkout)
        .unwrap_or_default();
    if commit.len() <= OVERRIDE_BYTES_MAX && commit.bytes().all(|byte| byte.is_ascii_graphic()) {
        println!("cargo::rustc-env=WEFT_COMMIT={commit}");
    } else {
        println!(
            "cargo::error=invalid WEFT_COMMIT {commit:?}: use at most {OVERRIDE_BYTES_MAX} \
             printable ASCII characters without spaces, or unset it"
        );
    }
}

fn from_environment() -> Option<String> {
    let value = env::var_os("WEFT_COMMIT")?.to_string_lossy().trim().to_owned();
    abbreviate(&value).or(Some(value))
}

/// Reads the file that `cargo package` adds. One field does not justify building a JSON parser.
fn from_package() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    abbreviate(json.split_once("\"sha1\"")?.1.split('"').nth(1)?)
}

fn from_checkout() -> Option<String> {
    // A copy of the sources inside another repository must not take that repository's commit.
    git(&["rev-parse", "--show-prefix"]).filter(|prefix| prefix == "agent/")?;
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo always reruns for a missing path. A packed branch has no file until its next
        // commit, so its nearest directory under `refs` is watched instead.
        let mut candidates = Path::new(&path).ancestors().take(name.split('/').count());
        if let Some(path) = candidates.find(|path| path.exists()) {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    abbreviate(&git(&["rev-parse", "HEAD"])?)
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns `None` unless `id` is a commit ID.
fn abbreviate(id: &str) -> Option<String> {
    let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
    id.get(..DIGITS).filter(|_| is_hex).map(str::to_owned)
}
