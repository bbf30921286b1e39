//! Loader for access traces recorded from real systems.
//!
//! A trace is a file `NAME.u32.zst`: a zstd stream with one little-endian u32 per access. Keys are
//! numbered densely in order of first appearance.

use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::path::Path;

use anyhow::{Context, bail, ensure};

/// File name suffix of traces.
const SUFFIX: &str = ".u32.zst";
/// Longer traces are rejected, because they would not fit in memory together with the caches.
const ACCESSES_MAX: usize = 200_000_000;
/// Encoded size of one access.
const ACCESS_BYTES: usize = 4;

/// A recorded sequence of key accesses.
#[derive(Debug)]
pub(crate) struct Trace {
    /// The file name without its suffix.
    pub(crate) name: String,
    /// Keys in access order.
    pub(crate) accesses: Vec<u32>,
    /// Number of distinct keys.
    pub(crate) distinct: usize,
}

impl Trace {
    /// Creates a trace. The keys need not be numbered densely.
    #[must_use]
    pub(crate) fn new(name: String, accesses: Vec<u32>) -> Self {
        let mut keys = accesses.clone();
        keys.sort_unstable();
        keys.dedup();
        Self { name, distinct: keys.len(), accesses }
    }
}

/// Loads all traces in a directory, sorted by name and truncated to `accesses_max` accesses.
pub(crate) fn load_all(
    directory: &Path,
    accesses_max: Option<usize>,
) -> anyhow::Result<Vec<Trace>> {
    let mut names = Vec::new();
    for entry in
        fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?
    {
        let name = entry?.file_name();
        names.extend(name.to_str().and_then(|name| name.strip_suffix(SUFFIX)).map(str::to_owned));
    }
    ensure!(!names.is_empty(), "{} has no files named *{SUFFIX}", directory.display());
    names.sort();
    let load = |name: String| {
        let path = directory.join(format!("{name}{SUFFIX}"));
        let accesses = load(&path, accesses_max.unwrap_or(ACCESSES_MAX))
            .with_context(|| format!("cannot read {}", path.display()))?;
        if accesses_max.is_none() && accesses.len() == ACCESSES_MAX {
            bail!(
                "{} is too long: a trace must have fewer than {ACCESSES_MAX} accesses",
                path.display()
            );
        }
        Ok(Trace::new(name, accesses))
    };
    names.into_iter().map(load).collect()
}

fn load(path: &Path, accesses_max: usize) -> anyhow::Result<Vec<u32>> {
    let decoder = zstd::Decoder::new(BufReader::new(File::open(path)?))?;
    let mut bytes = Vec::new();
    decoder.take((accesses_max * ACCESS_BYTES) as u64).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len().is_multiple_of(ACCESS_BYTES),
        "the trace length is not a multiple of 4 bytes"
    );
    ensure!(!bytes.is_empty(), "the trace is empty");
    Ok(bytes.as_chunks::<ACCESS_BYTES>().0.iter().copied().map(u32::from_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(directory: &Path, name: &str, bytes: &[u8]) {
        let compressed = zstd::encode_all(bytes, 1).expect("compress trace");
        fs::write(directory.join(name), compressed).expect("write trace");
    }

    #[test]
    fn load_all_round_trips_and_truncates() {
        let directory = tempfile::tempdir().expect("create temporary directory");
        let numbers = [5_u32, 7, 5, u32::MAX];
        write(directory.path(), "b.u32.zst", &numbers.map(u32::to_le_bytes).concat());
        write(directory.path(), "a.u32.zst", &1_u32.to_le_bytes());
        fs::write(directory.path().join("README.md"), "no trace").expect("write file");
        let traces = load_all(directory.path(), None).expect("load traces");
        let [a, b] = &traces[..] else { panic!("{traces:?}") };
        assert_eq!((&a.name[..], &a.accesses[..]), ("a", &[1][..]));
        assert_eq!((&b.accesses[..], b.distinct), (&numbers[..], 3));
        let truncated = load_all(directory.path(), Some(2)).expect("load truncated traces");
        assert_eq!(truncated[1].accesses, [5, 7]);
    }

    #[test]
    fn invalid_trace_error_names_the_file() {
        let directory = tempfile::tempdir().expect("create temporary directory");
        let error_message =
            || format!("{:#}", load_all(directory.path(), None).expect_err("loading should fail"));
        assert!(error_message().contains("no files named *.u32.zst"));
        write(directory.path(), "odd.u32.zst", &[1, 2, 3, 4, 5]);
        assert!(
            error_message().contains("odd.u32.zst: the trace length is not a multiple of 4 bytes"),
            "{}",
            error_message()
        );
        fs::write(directory.path().join("odd.u32.zst"), b"not zstd").expect("write file");
        assert!(error_message().contains("odd.u32.zst"));
    }
}
