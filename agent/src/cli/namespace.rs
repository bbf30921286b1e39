//! The `--namespace` flag of commands that act on one namespace.

use clap::Args;
use weft::text::list;

use super::output;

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
