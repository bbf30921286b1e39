//! A configuration file with one source, and the commands that read it.

use serde_json::json;
use tempfile::NamedTempFile;

use super::{Database, Mode, Outcome};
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

    pub(crate) fn with(mode: Mode, url: &str, standbys: &[Database], tables: &[String]) -> Self {
        let mode = (mode == Mode::Log).then(|| "mode = 'log'\n".to_owned());
        let urls = Vec::from_iter(standbys.iter().map(|standby| standby.url("follower")));
        let standbys = (!urls.is_empty()).then(|| format!("standbys = {}\n", json!(urls)));
        Self::new(url, &[&[mode, standbys].map(Option::unwrap_or_default), tables].concat())
    }

    /// Runs `weft ARGS -c FILE`.
    pub(crate) fn run(&self, args: &[&str]) -> Outcome {
        weft(&[args, &["-c", self.0.path().to_str().expect("valid UTF-8")]].concat()).into()
    }

    pub(crate) fn script(&self) -> String {
        self.run(&["source", "sql"]).succeeds()
    }

    pub(crate) fn removal(&self) -> String {
        self.run(&["source", "sql", "--drop"]).succeeds()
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
