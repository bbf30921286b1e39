//! Reports the mistakes in a source's configuration that only the other peers reveal.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;
use weft::Mesh;
use weft::inspect::Summary;
use weft::status::{Finding, Severity, code, sources};
use weft_store::source::SERVER_FIGURE;

use crate::http::may_use;

/// The pause between two reviews, each of which asks one member at a time for its summary.
const INTERVAL: Duration = Duration::from_secs(15);
/// The namespaces that a finding names.
const LISTED_MAX: usize = 8;

/// Keeps the findings current until the peer leaves. `unused` starts as all mapped namespaces.
pub(super) async fn run(mesh: Mesh, mut unused: BTreeSet<String>) {
    let (findings, reported) = watch::channel(Vec::new());
    let _annotation =
        mesh.inspector().annotate(move |it| it.findings.extend(reported.borrow().clone()));
    while mesh.is_running() {
        tokio::time::sleep(INTERVAL).await;
        let current = review(&mesh, &mut unused).await;
        let previous = findings.send_replace(current.clone());
        for finding in current.iter().filter(|it| !previous.contains(it)) {
            warn!("{finding}");
        }
    }
}

async fn review(mesh: &Mesh, unused: &mut BTreeSet<String>) -> Vec<Finding> {
    let (own, requested) = (mesh.inspector().local(), mesh.status().requested_keys);
    unused.retain(|namespace| !may_use(&own, namespace) && !requested.contains(namespace));
    let mut difference = None;
    for member in mesh.members().into_iter().filter(|it| it.state.is_live() && !it.is_self) {
        if (!unused.is_empty() || sources::is_follower(&member.facts))
            && let Ok(summary) = mesh.inspector().summary(&member.name, false).await
        {
            unused.retain(|namespace| !may_use(&summary, namespace));
            difference = difference.or_else(|| other_server(&own, &summary, &member.name));
        }
    }
    // An application may open a cache only when it needs it, so health is not affected.
    let unused = (!unused.is_empty()).then(|| {
        let names = Vec::from_iter(unused.iter().take(LISTED_MAX).cloned()).join(" or ");
        let message =
            format!("no peer has opened a cache named {names}, so its source has no effect");
        let remedy = "check `namespace`, and that this agent is in the application's mesh";
        Finding::new(code::SOURCE_UNUSED, Severity::Info, message, remedy)
    });
    difference.into_iter().chain(unused).chain(unsaved(mesh)).collect()
}

/// Reports that no peer other than a follower saves the list of sources.
fn unsaved(mesh: &Mesh) -> Option<Finding> {
    let is_saved = mesh.members().iter().any(|it| {
        it.state.is_live() && !sources::is_follower(&it.facts) && sources::is_saved_by(&it.facts)
    });
    let message = "a restart of all peers would hide a missing follower, because no other peer saves \
                   the list of sources";
    let remedy = "call `MeshBuilder::remember_sources` in the application, or set `replicated-dir` \
                  on an agent that has no [[source]], and check the peers' logs for failed saves";
    (!is_saved).then(|| Finding::new(code::SOURCE_UNSAVED, Severity::Info, message, remedy))
}

/// Reports a follower whose `url` is the same, but leads elsewhere. Peers take it for a standby.
fn other_server(own: &Summary, other: &Summary, name: &str) -> Option<Finding> {
    own.roles.iter().find_map(|role| {
        let theirs = other.roles.iter().find(|it| it.service == role.service)?;
        (role.figures.get(SERVER_FIGURE)? != theirs.figures.get(SERVER_FIGURE)?).then(|| {
            let message =
                format!("{} is another server for {name} than for this agent", role.service);
            let remedy = "give each shard its own host name in `url`, or stop a former primary";
            Finding::new(code::SOURCE_MAPPINGS_DIFFER, Severity::Warning, message, remedy)
                .about(name)
        })
    })
}
