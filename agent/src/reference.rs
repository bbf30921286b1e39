//! Test helpers that keep the generated parts of `docs/reference` equal to the code.
//!
//! `scripts/docs.sh reference` runs every test whose name contains `reference_is_current` with
//! `UPDATE_REFERENCE=1`, which makes these assertions write the files instead. Tests run in
//! parallel, so each file belongs to one test.

use std::fs;
use std::path::{Path, PathBuf};

/// Asserts that a file, given relative to the repository root, contains exactly `expected`.
#[track_caller]
pub(crate) fn assert_current(path: &str, expected: &str) {
    let actual = fs::read_to_string(locate(path)).unwrap_or_default();
    if actual == expected {
        return;
    }
    if std::env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        fs::write(locate(path), expected).unwrap_or_else(|error| panic!("{path}: {error}"));
        return;
    }
    let equal = actual.lines().zip(expected.lines()).take_while(|(a, b)| a == b).count();
    let [actual, expected] =
        [actual.as_str(), expected].map(|text| text.lines().nth(equal).unwrap_or("(end of file)"));
    panic!(
        "{path}:{} is out of date; run `scripts/docs.sh reference`\n\
         file: {actual}\n\
         code: {expected}",
        equal + 1
    );
}

/// Asserts that a page has `expected` between `<!-- begin generated: NAME -->` and the next
/// `<!-- end generated -->`.
#[track_caller]
pub(crate) fn assert_block_current(path: &str, name: &str, expected: &str) {
    let page = read(path);
    let (begin, end) = (format!("<!-- begin generated: {name} -->"), "<!-- end generated -->");
    let (before, rest) = page.split_once(&begin).unwrap_or_else(|| panic!("{path} lacks {begin}"));
    // Taking the end of a later block would delete the text in between.
    let block = rest.split_once(end).filter(|(block, _)| !block.contains("<!-- begin generated"));
    let (_, after) = block.unwrap_or_else(|| panic!("{path} lacks {end} after {begin}"));
    assert_current(path, &format!("{before}{begin}\n\n{}\n\n{end}{after}", expected.trim()));
}

/// Reads a file, given relative to the repository root.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(locate(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Formats a Markdown table, or nothing if there are no rows.
pub(crate) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let line = |cells: [String; N]| {
        format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let body: String = rows.into_iter().map(line).collect();
    if body.is_empty() {
        return body;
    }
    format!("| {} |\n|{}\n{body}", header.join(" | "), " --- |".repeat(N))
}

/// Converts help text to one line of Markdown. Flags and variables become code, and characters that
/// would be read as markup or HTML are escaped.
pub(crate) fn markdown(help: &str) -> String {
    let line = Vec::from_iter(help.split_whitespace()).join(" ");
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let (mut out, mut in_code) = (String::new(), false);
    for piece in line.split_inclusive(|c| !is_word(c)) {
        let (word, separator) = piece.split_at(piece.find(|c| !is_word(c)).unwrap_or(piece.len()));
        let is_name = word.starts_with("--") || word.starts_with("WEFT_");
        let quote = if is_name && !in_code { "`" } else { "" };
        let (escape, separator) = match separator {
            "<" if !in_code => ("", "&lt;"),
            "\\" | "*" | "[" | "]" | "~" if !in_code => ("\\", separator),
            _ => ("", separator),
        };
        out.extend([quote, word, quote, escape, separator]);
        in_code ^= separator == "`";
    }
    out.replace("`--output` json", "`--output json`")
}

/// Converts help text to sentences of Markdown. Returns them and the value of the `[default: ...]`
/// that ends the first paragraph, which is empty if there is none.
#[cfg(feature = "cli")]
pub(crate) fn describe(help: &str) -> (String, String) {
    let (first, rest) = help.split_once("\n\n").unwrap_or((help, ""));
    let parts = first.strip_suffix(']').and_then(|text| text.rsplit_once(" [default: "));
    let (summary, default) = parts.unwrap_or((first, ""));
    let stop = if summary.ends_with('.') { "" } else { "." };
    let is_literal = !matches!(default, "" | "none" | "all" | "detected") && !default.contains(' ');
    let default = if is_literal { format!("`{default}`") } else { markdown(default) };
    (markdown(&format!("{summary}{stop} {rest}")), default)
}

fn locate(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn markdown_escapes_markup_outside_code() {
    assert_eq!(
        markdown("Pass <KEY> or *\n to --key-file, as in `weft --x <KEY>`."),
        "Pass &lt;KEY> or \\* to `--key-file`, as in `weft --x <KEY>`."
    );
}
