//! A configuration file with one source, and the commands that read it.

use serde_json::json;
use tempfile::NamedTempFile;

use super::Outcome;
use crate::agents::AgentSpec;
use crate::support::{loopback_agent, weft};

pub(crate) struct Config(NamedTempFile);

impl Config {
    pub(crate) fn new(url: &str, tables: &[String]) -> Self {
        let file = NamedTempFile::new().expect("a temporary file");
        let text = format!("[[source]]\nurl = {}\n{}", json!(url), tables.concat());
        std::fs::write(&file, text).expect("a writable file");
        Self(file)
    }

    /// Runs `weft ARGS -c FILE`.
    pub(crate) fn run(&self, args: &[&str]) -> Outcome {
        weft(&[args, &["-c", self.0.path().to_str().expect("valid UTF-8")]].concat()).into()
    }

    pub(crate) fn script(&self) -> String {
        self.run(&["source", "sql"]).succeeds()
    }

    pub(crate) fn check(&self) -> Outcome {
        self.run(&["source", "check"])
    }

    pub(crate) fn agent(&self, name: &str) -> AgentSpec {
        loopback_agent(name).with("--config", self.0.path().display())
    }
}

/// Returns a `[[source.table]]` section.
pub(crate) fn table(name: &str, namespace: &str, keys: &[&str], tags: &[&str]) -> String {
    // JSON's strings and arrays are valid TOML.
    let [name, namespace, keys, tags] = [json!(name), json!(namespace), json!(keys), json!(tags)];
    format!(
        "[[source.table]]\ntable = {name}\nnamespace = {namespace}\nkeys = {keys}\ntags = {tags}\n"
    )
}
