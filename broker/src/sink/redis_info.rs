//! Warns if a Redis sink may not run `INFO`, with which it recognises a new server.

use std::sync::{Arc, OnceLock};

use crate::ServerUrl;
use crate::redis::Connection;

/// A check that a sink and its duplicates make once.
#[derive(Clone, Default)]
pub(super) struct InfoCheck(Arc<OnceLock<()>>);

impl InfoCheck {
    pub(super) async fn run(&self, url: &ServerUrl, connection: &Connection) {
        // A cluster is recognised by the addresses of its primaries.
        if url.variants().any(|variant| variant == "cluster") || self.0.set(()).is_err() {
            return;
        }
        let reply = redis::cmd("INFO").arg("server").exec_async(&mut connection.clone()).await;
        if reply.is_err_and(|error| matches!(error.code(), Some("NOPERM" | "ERR"))) {
            tracing::warn!(
                to = %url,
                "Redis denies INFO, so the sink cannot repeat the deliveries that are lost in a \
                 failover behind one address; add +info to its ACL rule"
            );
        }
    }
}
