//! The `--namespace` flag of commands that act on one namespace, and warnings about namespaces.

use std::time::{Duration, Instant};

use clap::Args;
use weft::text::list;

use super::client::Client;
use super::output;
use super::query::Target;
use crate::http::types::ConsumersResponse;

/// The longest that a command spends on finding unused namespaces, however many it has.
const CHECK_TIME_MAX: Duration = Duration::from_millis(500);
/// The namespace that commands use without `--namespace`.
pub(super) const DEFAULT: &str = "default";

/// A `--namespace` flag that defaults to [`DEFAULT`].
#[derive(Debug, Args)]
pub(super) struct NamespaceArg {
    /// Namespace (cache name) [default: default]
    #[arg(short, long, value_name = "NAME", value_parser = parse_one)]
    namespace: Option<String>,
}

impl NamespaceArg {
    pub(super) fn name(&self) -> &str {
        self.namespace.as_deref().unwrap_or(DEFAULT)
    }

    /// Names the namespace on stderr if the user did not choose it.
    pub(super) fn warn_if_default(&self) {
        if self.namespace.is_none() {
            output::warn(&default_warning());
        }
    }
}

pub(super) fn default_warning() -> String {
    format!("used the namespace {DEFAULT:?}; name the cache with --namespace (-n)")
}

/// Warns about each namespace that no peer uses. Errors are ignored, because the command has
/// succeeded.
pub(super) fn warn_if_unused(client: &Client, namespaces: &[String]) {
    let start = Instant::now();
    for name in namespaces {
        let Some(left) = CHECK_TIME_MAX.checked_sub(start.elapsed()) else { return };
        let target = Target::new("/v1/consumers").param("namespace", name.as_str());
        let response = client.with_timeout(left).get(target.as_str()).and_then(|it| it.read());
        if let Ok(ConsumersResponse { unused: true, .. }) = response {
            output::warn(&format!(
                "no live peer has opened a cache named {name:?}; `weft caches` lists the names"
            ));
        }
    }
}

/// Parses one namespace, and rejects a list instead of taking it for a name with a comma.
pub(super) fn parse_one(text: &str) -> Result<String, String> {
    let mut names = list::split(text);
    if names.len() > 1 {
        return Err(
            "this command takes one namespace: run it once for each, or write `\\,` for a \
                    comma within a name"
                .to_owned(),
        );
    }
    Ok(names.pop().unwrap_or_default())
}
