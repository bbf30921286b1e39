//! The parts of a peer's configuration that its handle reports without asking the event loop.

use weft_proto::id::Label;

use crate::log;

/// A peer's identity, and a warning about its configuration.
#[derive(Debug)]
pub(super) struct Profile {
    pub(super) name: String,
    pub(super) region: Label,
    pub(super) zone: Label,
    /// Names the builder's settings that have no effect in this kind of mesh.
    pub(super) warning: Option<String>,
}

impl Profile {
    /// Logs and returns a warning if a mesh of this `kind` was given any `ignored` settings.
    ///
    /// These are not errors, so that one function can configure both kinds of mesh.
    pub(super) fn warn(kind: &str, ignored: &[&str]) -> Option<String> {
        if ignored.is_empty() {
            return None;
        }
        Some(Self::log(format!("a {kind} mesh ignores these settings: `{}`", ignored.join("`, `"))))
    }

    /// Logs a warning and returns it.
    pub(super) fn log(warning: String) -> String {
        let logged = warning.clone();
        log::warn!("{logged}");
        warning
    }
}
