//! Compiles the Rust examples in the Markdown pages as doctests, and checks the pages' links.

/// Makes each page the documentation of an item, so that rustdoc tests its examples.
macro_rules! pages {
    ($($name:ident: $path:literal,)+) => {
        $(
            #[cfg(doctest)]
            #[doc = include_str!(concat!("../../", $path))]
            struct $name;
        )+
        #[cfg(test)]
        const COMPILED: &[&str] = &[$($path),+];
    };
}

pages! {
    Readme: "README.md",
    GettingStarted: "docs/getting-started.md",
    Consistency: "docs/consistency.md",
    Brokers: "docs/guide/brokers.md",
    Browser: "docs/guide/browser.md",
    Caching: "docs/guide/caching.md",
    Database: "docs/guide/database.md",
    Invalidation: "docs/guide/invalidation.md",
    Loading: "docs/guide/loading.md",
    Postgres: "docs/guide/postgres.md",
    Redis: "docs/guide/redis.md",
    Regions: "docs/guide/regions.md",
    ReplicatedValues: "docs/guide/replicated-values.md",
    Sinks: "docs/guide/sinks.md",
    Stores: "docs/guide/stores.md",
    Strong: "docs/guide/strong.md",
    Testing: "docs/guide/testing.md",
    Tiers: "docs/guide/tiers.md",
    Watching: "docs/guide/watching.md",
    Deployment: "docs/operations/deployment.md",
    Diagnostics: "docs/operations/diagnostics.md",
    Security: "docs/operations/security.md",
    Metrics: "docs/reference/metrics.md",
    Simulator: "docs/simulator.md",
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

    /// Returns the path and text of every Markdown page.
    fn pages() -> Vec<(PathBuf, String)> {
        let mut pending = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "proto/WIRE.md", "docs"]
            .map(|path| Path::new(ROOT).join(path))
            .to_vec();
        let mut pages = Vec::new();
        while let Some(path) = pending.pop() {
            if path.is_dir() {
                pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push((path.clone(), fs::read_to_string(path).unwrap()));
            }
        }
        pages
    }

    /// Returns the anchor that a git host gives to a heading.
    fn anchor(heading: &str) -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    }

    #[test]
    fn every_rust_example_is_compiled() {
        for (path, text) in pages() {
            let is_compiled = super::COMPILED.iter().any(|page| Path::new(ROOT).join(page) == path);
            assert!(is_compiled || !text.contains("```rust"), "add {path:?} to `pages!`");
            assert!(!text.contains("```rust,ignore"), "{path:?}: use `no_run`");
        }
    }

    #[test]
    fn relative_links_resolve() {
        let mut broken = Vec::new();
        for (path, text) in pages() {
            let prose = text.split("```").step_by(2);
            let links = prose.flat_map(|prose| prose.split("](").skip(1));
            for link in links.filter_map(|rest| Some(rest.split_once(')')?.0)) {
                let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
                let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
                let has_anchor = |text: String| {
                    text.lines().any(|line| line.starts_with('#') && anchor(line) == wanted)
                };
                let resolves = match wanted {
                    "" => target.exists(),
                    _ => fs::read_to_string(target).is_ok_and(has_anchor),
                };
                if !resolves && !link.contains("://") {
                    broken.push(format!("{}: {link}", path.display()));
                }
            }
        }
        assert!(broken.is_empty(), "{broken:#?}");
    }
}
