//! Encrypted meshes on loopback whose peers are threads of this process.

use std::time::Duration;

use anyhow::Context as _;
use weft::{Key, Mesh};

use crate::keys::{CLUSTER, MESH_KEY};

/// Time allowed for the members to discover each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a peer and `others` more, and waits until each sees all of them.
pub(crate) async fn start(others: usize) -> anyhow::Result<(Mesh, Vec<Mesh>)> {
    let first = join("first", None).await?;
    let mut meshes = Vec::new();
    for number in 0..others {
        meshes.push(join(&format!("other-{number}"), Some(&first)).await?);
    }
    for mesh in meshes.iter().chain([&first]) {
        wait_for_members(mesh, others + 1).await?;
    }
    Ok((first, meshes))
}

/// Starts a peer. With a `seed`, waits until the peer has joined its mesh.
pub(crate) async fn join(name: &str, seed: Option<&Mesh>) -> anyhow::Result<Mesh> {
    let builder = Mesh::builder(CLUSTER)
        .name(name)
        .key(Key::from_bytes(MESH_KEY))
        .bind(([127, 0, 0, 1], 0).into());
    let Some(seed) = seed else { return Ok(builder.start().await?) };
    let mesh = builder.seed(seed.status().addr.to_string()).start().await?;
    wait_for_members(&mesh, 2).await?;
    Ok(mesh)
}

async fn wait_for_members(mesh: &Mesh, members: usize) -> anyhow::Result<()> {
    let joined = mesh.wait_for(|status| status.members_alive >= members && status.joined);
    tokio::time::timeout(JOIN_TIMEOUT, joined)
        .await
        .with_context(|| format!("fewer than {members} members joined within {JOIN_TIMEOUT:?}"))?
        .context("the mesh shut down before the peer joined")?;
    Ok(())
}
