//! Tests on loopback, with in-process meshes and agent processes.

mod agent_lifecycle;
mod audit;
mod bad_input;
#[cfg(feature = "brokers")]
mod brokers;
mod caches;
mod causal;
mod client_errors;
mod closed_connections;
mod codecs;
mod commands;
mod completions;
mod control;
mod dashboard_access;
mod demo;
mod doctor;
mod encryption;
mod fleet;
mod freshness;
mod group_writes;
mod health;
#[cfg(target_os = "linux")]
#[cfg(target_os = "linux")]
mod journald;
mod large_requests;
mod leases;
mod library;
mod logging;
mod manual_pages;
mod many_agents;
mod mixed_versions;
mod monitoring;
mod packaging;
mod peer_names;
mod portability;
mod process_faults;
mod refusals;
mod regions;
mod released;
mod replicated;
mod resp;
mod settings;
mod short_programs;
mod shutdown;
mod single_flight;
mod snapshots;
mod startup_errors;
#[cfg(feature = "strong")]
mod strong;
#[cfg(target_os = "linux")]
mod thread_limit;
#[cfg(target_os = "linux")]
mod top;
pub(crate) mod trace;
mod unused_namespaces;
mod value_drop;
mod wakers;
mod warm_restart;
#[cfg(target_os = "linux")]
mod watchdog;
mod watching;
mod write_ordering;

use weft::status::Status;
use weft::{Mesh, MeshBuilder};
use weft_test_support::wait_until_async;

use crate::support::TIMEOUT;

/// Returns a builder for an in-process mesh on a free loopback port.
fn peer(cluster: &str, name: &str) -> MeshBuilder {
    Mesh::builder(cluster).name(name).bind(([127, 0, 0, 1], 0).into())
}

async fn start(builder: MeshBuilder) -> Mesh {
    builder.start().await.expect("start the mesh")
}

/// Waits up to [`TIMEOUT`] for `condition`, letting other tasks run in the meantime.
async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    wait_until_async(description, TIMEOUT, async || condition()).await;
}

/// Waits until the mesh's status satisfies `condition`, and returns that status.
async fn wait_for_status(
    mesh: &Mesh,
    description: &str,
    condition: impl FnMut(&Status) -> bool,
) -> Status {
    let status = tokio::time::timeout(TIMEOUT, mesh.wait_for(condition)).await;
    let status = status
        .unwrap_or_else(|_| panic!("{}: timed out after {TIMEOUT:?}: {description}", mesh.name()));
    status.expect("mesh is running")
}

/// Starts meshes with the first as their seed, and waits until they all see each other.
async fn start_cluster<const N: usize>(builders: [MeshBuilder; N]) -> [Mesh; N] {
    let mut meshes: Vec<Mesh> = Vec::new();
    for builder in builders {
        let seed = meshes.first().map(|first| first.status().addr.to_string());
        meshes.push(start(builder.seeds(seed)).await);
    }
    wait_for_membership(&meshes).await;
    meshes.try_into().expect("one mesh per builder")
}

/// Waits until each mesh sees exactly as many live members as there are meshes.
async fn wait_for_membership(meshes: &[Mesh]) {
    let expected = meshes.len();
    for mesh in meshes {
        wait_for_status(mesh, "membership converges", |status| {
            status.members_alive == expected && (status.joined || expected == 1)
        })
        .await;
    }
}

/// Waits until `mesh` has applied `records` records from `peer`, summed over its generations.
async fn wait_for_applied(mesh: &Mesh, peer: &str, records: u64) {
    wait_for_status(mesh, &format!("{records} records of {peer} are applied"), |status| {
        let streams = status.streams.iter().filter(|stream| stream.peer == peer);
        streams.map(|stream| stream.applied).sum::<u64>() == records
    })
    .await;
}

/// Waits until `mesh` has applied everything that `writer` has published.
async fn catch_up(mesh: &Mesh, writer: &Mesh) {
    let token = writer.token().await.expect("the writer is running");
    mesh.reached(&token, TIMEOUT).await.expect("the records arrive");
}
