//! Finds the namespaces in which an export without a cursor skips no record.
//!
//! Such an export starts with a flush. That only costs a cache some misses, but a sink must report
//! a gap unless the flush is known to stand for nothing.

use std::time::Duration;

use super::CarriedNamespaces;
use super::export::Exporter;
use crate::mesh::Mesh;
use crate::reserved::FIRST_LINK_REASON;
use crate::watch::{Chunk, Cursor, WatchFilter};

/// Bounds the time for which reading the log delays the export.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the carried namespaces in which this region has had no record for `exporter`. There are
/// none unless this peer's log is complete. Call it after the export's own watch has started.
pub(super) async fn unwritten_namespaces(
    mesh: &Mesh,
    carried: &CarriedNamespaces,
    exporter: &Exporter,
) -> Vec<String> {
    let search = async {
        let mut names = carried.names.clone();
        let mut log = mesh.watch(WatchFilter::all().after(Cursor::default())).await;
        while log.caught_up() == 0 && !names.is_empty() && !log.omits_streams() {
            match log.try_next_chunk() {
                Some(Chunk::Batch(batch, _)) => {
                    for run in &batch.runs {
                        let is_relayed_link = run.region.is_some()
                            && run.reason.as_deref() == Some(FIRST_LINK_REASON);
                        if !is_relayed_link && exporter.should_export(carried, run) {
                            names.remove(&*run.namespace);
                        }
                    }
                }
                None if log.caught_up() > 0 => {}
                None => log.changed().await.then_some(())?,
                Some(Chunk::Missing | Chunk::Flushed(_)) => return None,
            }
        }
        (!log.omits_streams()).then(|| Vec::from_iter(names))
    };
    mesh.runtime().timeout(SEARCH_TIMEOUT, search).await.ok().flatten().unwrap_or_default()
}
