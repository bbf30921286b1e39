//! Ready-made configurations for processes on one host.
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mesh = weft::presets::local_mesh("shop").await?;
//! let users = mesh.cache::<String>("users")?;
//! # Ok(()) }
//! ```

use std::net::{Ipv4Addr, SocketAddr};

use crate::mesh::{Mesh, MeshBuilder, Multicast, StartError};
use crate::replicated::{Replicated, ReplicatedError};
#[cfg(feature = "strong")]
use crate::strong::{self, Strong};
use crate::types::{Codec, Raw};

/// The multicast group through which peers on one host discover each other.
const GROUP: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(239, 255, 87, 70)), 7947);

/// An error from setting up a preset. No mesh is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PresetError {
    /// The mesh failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The replicated namespace could not be opened.
    #[error(transparent)]
    Held(#[from] ReplicatedError),
    /// The strong namespace could not be opened.
    #[cfg(feature = "strong")]
    #[error(transparent)]
    Strong(#[from] strong::Error),
}

/// Starts a mesh of all processes on this host that use the same `cluster` name.
///
/// The processes discover each other by multicast on the loopback interface. The mesh has no key,
/// so any user of the host can join it.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let users = weft::presets::local_mesh("shop").await?.cache::<String>("users")?;
/// users.invalidate("ann").await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`StartError`] if the mesh cannot start.
pub async fn local_mesh(cluster: &str) -> Result<Mesh, StartError> {
    local_builder(cluster).start().await
}

/// Starts a [`local_mesh`] and opens the replicated namespace `shared` in it.
///
/// All processes on this host that use the same `cluster` name share the values, with eventual
/// consistency and without a server or configured addresses. The values exist as long as one of the
/// processes runs. The first process waits ten seconds for others before this function returns.
///
/// Discovery uses multicast on the loopback interface, and any user of the host can join.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mesh, shared) = weft::presets::mesh_eventual::<String>("shop").await?;
/// shared.set("greeting", &"hello".to_owned()).await?;
/// # mesh.leave().await; Ok(()) }
/// ```
///
/// A mesh that spans hosts needs a key and addresses: use [`Mesh::builder`] and then
/// [`Mesh::replicated`].
///
/// # Errors
///
/// Returns a [`PresetError`] if the mesh cannot start or the namespace cannot be opened.
pub async fn mesh_eventual<V>(cluster: &str) -> Result<(Mesh, Replicated<V>), PresetError>
where
    V: Clone + Send + Sync + 'static,
    Raw: Codec<V>,
{
    let mesh = local_mesh(cluster).await?;
    let shared = mesh.replicated("shared", Raw).open().await?;
    Ok((mesh, shared))
}

/// Starts the peer `name` of a [`local_mesh`] and opens the strong namespace `shared` in it.
///
/// All processes on this host that use the same `cluster` name share linearizable values, locks and
/// elections. Give each its own `name`, and all the same `voters` and `dir`. The processes named in
/// `voters` store the state, each in the subdirectory of `dir` that has its name. Calls succeed
/// once all voters have started, and afterwards while a majority of them runs.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mesh, shared) = weft::presets::mesh_strong::<String>("shop", "a", &["a"], "state").await?;
/// shared.put("greeting", &"hello".to_owned()).await?;
/// # mesh.leave().await; Ok(()) }
/// ```
///
/// A mesh that spans hosts needs a key and addresses: use [`Mesh::builder`] with
/// [`MeshBuilder::voters`], and then [`Mesh::strong`].
///
/// # Errors
///
/// Returns a [`PresetError`] if the mesh cannot start or the voter's directory cannot be used.
#[cfg(feature = "strong")]
pub async fn mesh_strong<V>(
    cluster: &str,
    name: &str,
    voters: &[&str],
    dir: impl AsRef<std::path::Path>,
) -> Result<(Mesh, Strong<V>), PresetError>
where
    V: Clone + Send + Sync + 'static,
    Raw: Codec<V>,
{
    let mut builder = local_builder(cluster).name(name);
    if voters.contains(&name) {
        builder = builder.voters(voters.iter().copied()).strong_dir(dir.as_ref().join(name));
    }
    let mesh = builder.start().await?;
    let shared = mesh.strong("shared", Raw).build()?;
    Ok((mesh, shared))
}

fn local_builder(cluster: &str) -> MeshBuilder {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let multicast = Multicast { group: GROUP, interfaces: vec![Ipv4Addr::LOCALHOST.to_string()] };
    Mesh::builder(cluster).bind(any_port).multicast(multicast)
}
