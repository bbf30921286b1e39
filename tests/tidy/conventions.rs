//! Rules that apply to one file at a time and that Clippy cannot express.

use crate::source::{Reference, Source};

/// A path or keyword that some directories must not use.
pub(crate) struct Ban {
    pub(crate) pattern: Pattern,
    /// Directories or modules to which the ban applies.
    pub(crate) within: &'static [&'static str],
    pub(crate) except: &'static [&'static str],
    pub(crate) reason: &'static str,
}

pub(crate) enum Pattern {
    /// Any path outside test code that contains one of these sequences of segments.
    Paths(&'static [&'static str]),
    /// An identifier or keyword anywhere, including test code.
    Word(&'static str),
}

impl Ban {
    pub(crate) fn check(&self, source: &Source) -> Vec<String> {
        let is_under = |directories: &[&str]| directories.iter().any(|path| source.is_under(path));
        if !is_under(self.within) || is_under(self.except) {
            return Vec::new();
        }
        let report = |name, line| format!("{}:{line}: `{name}`: {}", source.path, self.reason);
        let mut violations = Vec::new();
        match self.pattern {
            Pattern::Word(word) => {
                let matches = source.identifiers.iter().filter(|(name, _)| name == word);
                violations.extend(matches.map(|(_, line)| report(word, *line)));
            }
            Pattern::Paths(paths) => {
                for reference in &source.references {
                    let path = format!("::{}::", expand(source, reference));
                    let matches = paths.iter().filter(|ban| path.contains(&format!("::{ban}::")));
                    violations.extend(matches.map(|ban| report(ban, reference.line)));
                }
            }
        }
        violations
    }
}

/// Returns the path with its first segment replaced by the import that binds it, if there is one.
fn expand(source: &Source, reference: &Reference) -> String {
    let [first, rest @ ..] = &reference.segments[..] else { return String::new() };
    let import = source.references.iter().find(|import| import.binding.as_ref() == Some(first));
    match import {
        Some(import) if !rest.is_empty() => [&import.segments, rest].concat().join("::"),
        _ => reference.segments.join("::"),
    }
}

/// Requires a `//!` comment on the first line.
pub(crate) fn check_header(source: &Source) -> Vec<String> {
    let header = source.text.lines().next().and_then(|line| line.strip_prefix("//!"));
    if header.is_some_and(|header| header.trim().len() > 2) {
        return Vec::new();
    }
    vec![format!("{}:1: start the file with a `//!` comment that states its purpose", source.path)]
}

/// Forbids `#![allow(..)]`. Clippy forbids the outer form.
pub(crate) fn check_inner_allows(source: &Source) -> Vec<String> {
    let report = |line| format!("{}:{line}: use `#![expect(lint, reason = \"..\")]`", source.path);
    source.inner_allows.iter().map(report).collect()
}

/// Forbids `use crate::*`, which hides the layers that a module depends on.
pub(crate) fn check_root_globs(source: &Source) -> Vec<String> {
    let globs = source.references.iter().filter(|import| import.binding.as_deref() == Some("*"));
    globs
        .filter(|glob| glob.segments == ["crate"])
        .map(|glob| format!("{}:{}: import items from the crate by name", source.path, glob.line))
        .collect()
}

/// Forbids conditional fields and statements that inject bugs. Outside the simulator and the `bugs`
/// modules, the feature `planted` may select only whole items.
pub(crate) fn check_injected_bugs(source: &Source) -> Vec<String> {
    // The released API fixes the conditional fields of these configurations.
    let exempt = [
        "src/sim",
        "tests",
        "proto/src/event",
        "cache/src/settings",
        "cache/interleaved/src/settings",
    ];
    if exempt.iter().any(|path| source.is_under(path)) || source.path.ends_with("/bugs.rs") {
        return Vec::new();
    }
    let lines: Vec<_> = source.text.lines().map(str::trim).collect();
    let is_violation = |&at: &usize| {
        let (line, next) = (lines[at - 1], lines[at]);
        let has = |words: &[&str]| {
            next.split([' ', '.', ':', '(', '!', '<']).any(|it| words.contains(&it))
        };
        let is_for_bugs = line.contains(r#"feature = "planted""#)
            || line == "#[cfg(test)]" && has(&["Bug", "bug", "bugs"]);
        is_for_bugs && !(line.starts_with("#[cfg(") && has(&["mod", "use", "impl", "fn"]))
    };
    let report = |line| format!("{}:{line}: inject a bug with a call into `bugs.rs`", source.path);
    (1..lines.len()).filter(is_violation).map(report).collect()
}

/// Forbids a literal as the code of a finding, outside tests.
pub(crate) fn check_finding_codes(source: &Source) -> Vec<String> {
    let has_literal = |reference: &&Reference| {
        let [.., kind, function] = &reference.segments[..] else { return false };
        let lines = source.text.lines().skip(reference.line - 1).take(2).map(str::trim);
        kind == "Finding" && lines.collect::<String>().contains(&format!("Finding::{function}(\""))
    };
    let report = |it: &Reference| {
        format!("{}:{}: declare the code in src/finding/code.rs", source.path, it.line)
    };
    source.references.iter().filter(has_literal).map(report).collect()
}
