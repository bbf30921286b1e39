//! Reports a key rotation that would not survive a restart of the agent.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tracing::warn;
use weft::Mesh;
use weft::status::{Finding, Severity, code};

use crate::config::{AgentConfig, read_keys};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps the finding `key_not_saved` for as long as the configuration lacks the key in use.
pub(super) async fn run(config: &AgentConfig, mesh: &Mesh) -> Infallible {
    let Some(first) = mesh.status().keys.first().copied() else {
        std::future::pending::<!>().await;
    };
    let current = Arc::new(Mutex::new(None));
    let reported = Arc::clone(&current);
    let _annotation = mesh.inspector().annotate(move |summary| {
        summary.findings.extend(reported.lock().unwrap_or_else(PoisonError::into_inner).clone());
    });
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut finding = None;
        // The file may be a pipe, so it is not read again without a reason.
        if let Some(used) = mesh.status().keys.first().copied().filter(|&used| used != first) {
            let source = config.keys.clone();
            let saved = tokio::task::spawn_blocking(move || read_keys(&source)).await;
            if !matches!(saved, Ok(Ok(keys)) if keys.iter().any(|key| key.id() == used)) {
                let message = format!(
                    "the agent encrypts with key {used}, which its key file lacks, so it could not \
                     join after a restart"
                );
                let remedy = "put that key first in the key file";
                finding =
                    Some(Finding::new(code::KEY_NOT_SAVED, Severity::Warning, message, remedy));
            }
        }
        let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(finding) = finding.as_ref().filter(|_| current.is_none()) {
            warn!("{finding}");
        }
        *current = finding;
    }
}
