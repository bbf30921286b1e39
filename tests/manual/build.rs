//! Extracts the `no_run` examples of the pages and presets for the tests in `run/`.
//!
//! Each example becomes a file in `OUT_DIR` with an expression that evaluates to its last function.
//! The file is named after the page and heading, or the crate and function. Addresses, paths and
//! the cluster name in it are replaced with calls that return those of the test.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const ROOT: &str = "../..";
const PRESETS: [(&str, &str); 2] = [("src/presets.rs", "weft"), ("store/src/presets.rs", "store")];

/// The code of each example, by name.
#[derive(Default)]
struct Examples(BTreeMap<String, String>);

impl Examples {
    fn add(&mut self, mut name: String, code: &str) {
        while self.0.contains_key(&name) {
            name += "-next";
        }
        self.0.insert(name, code.to_owned());
    }

    fn add_pages(&mut self, path: &Path) -> io::Result<()> {
        if path.is_dir() {
            return fs::read_dir(path)?.try_for_each(|entry| self.add_pages(&entry?.path()));
        }
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(page) = file.strip_suffix(".md") else { return Ok(()) };
        let text = fs::read_to_string(path)?;
        let mut heading = "";
        for (index, part) in text.split("\n```").enumerate() {
            if index % 2 == 0 {
                heading = part.lines().rfind(|line| line.starts_with('#')).unwrap_or(heading);
            } else if let Some(code) = part.strip_prefix("rust,no_run") {
                let words = heading.split(|c: char| !c.is_alphanumeric());
                let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
                self.add(format!("{page}-{}", words.join("-")).to_lowercase(), code);
            }
        }
        Ok(())
    }

    fn add_doc_comments(&mut self, text: &str, krate: &str) {
        for rest in text.split("/// ```no_run").skip(1) {
            let (code, after) = rest.split_once("/// ```").unwrap_or_default();
            let code = code.replace("/// # ", "").replace("///", "");
            self.add(format!("{krate}-{}", function(after.split_once("async fn "))), &code);
        }
    }
}

/// Returns the name in a text that was split at the keyword before it.
fn function<'a>(split: Option<(&str, &'a str)>) -> &'a str {
    split.and_then(|(_, rest)| rest.split(['(', '<']).next()).unwrap_or_default()
}

fn expression(code: &str) -> String {
    let parts = code.split('"').enumerate().map(|(index, part)| {
        let has_port = part.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let is_place = has_port || part.contains("://") || part.starts_with('/') || part == "state";
        match index % 2 {
            0 => part.to_owned(),
            _ if part == "shop" => "crate::places::cluster()".to_owned(),
            _ if is_place => format!("crate::places::get(\"{part}\")"),
            _ => format!("\"{part}\""),
        }
    });
    // Concurrent tests must not meet on the default ports.
    let placed = r#".env().bind(([127, 0, 0, 1], 0).into()).seed(crate::places::get("WEFT_SEED"))"#;
    let code = parts.collect::<String>().replace(".env()", placed);
    let name = function(code.rsplit_once("async fn "));
    let code = code.replace(&format!("async fn {name}("), &format!("pub(super) async fn {name}("));
    format!("{{ mod example {{\n{code}\n}} example::{name} }}")
}

fn main() -> io::Result<()> {
    let source = |path| {
        println!("cargo::rerun-if-changed={ROOT}/{path}");
        Path::new(ROOT).join(path)
    };
    let mut examples = Examples::default();
    for pages in ["README.md", "docs"] {
        examples.add_pages(&source(pages))?;
    }
    for (path, krate) in PRESETS {
        examples.add_doc_comments(&fs::read_to_string(source(path))?, krate);
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    // Remove the files of examples that were renamed, so that no test runs an old copy.
    fs::read_dir(&out)?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
    for (name, code) in &examples.0 {
        fs::write(out.join(format!("{name}.rs")), expression(code))?;
    }
    fs::write(out.join("names"), Vec::from_iter(examples.0.into_keys()).join("\n"))
}
