//! Whole set-ups in one line, for those who begin.

use std::net::{Ipv4Addr, SocketAddr};

use crate::coherence::{Codec, Raw, Replicated, ReplicatedError};
use crate::mesh::{Mesh, Multicast, StartError};

/// The group by which the peers of one host find each other.
const GROUP: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(239, 255, 87, 70)), 7947);

/// A preset could not be set up. Nothing runs then.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PresetError {
    /// The mesh can't start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The data can't be held.
    #[error(transparent)]
    Held(#[from] ReplicatedError),
}

/// A mesh of all processes on this host that call this with the same name: they find each other by themselves.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let users = weft::presets::local_mesh("shop").await?.cache::<String>("users")?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// [`StartError`].
pub async fn local_mesh(cluster: &str) -> Result<Mesh, StartError> {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let multicast = Multicast { group: GROUP, interfaces: vec![Ipv4Addr::LOCALHOST.to_string()] };
    Mesh::builder(cluster).bind(any_port).multicast(multicast).start().await
}

/// Data that all processes on this host share that call this with the same name: no store, no server, no address to
/// agree on. What one sets the others have within moments, and it lives while one of them does. The first process waits ten
/// seconds for others.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mesh, shared) = weft::presets::mesh_eventual::<String>("shop").await?;
/// shared.set("greeting", &"hello".to_owned()).await?;
/// # mesh.leave().await; Ok(()) }
/// ```
///
/// Processes on several hosts need a key and addresses: [`Mesh::builder`], and then [`Mesh::replicated`].
///
/// # Errors
/// [`PresetError`].
pub async fn mesh_eventual<V>(cluster: &str) -> Result<(Mesh, Replicated<V>), PresetError>
where
    V: Clone + Send + Sync + 'static,
    Raw: Codec<V>,
{
    let mesh = local_mesh(cluster).await?;
    let held = mesh.replicated("shared", Raw).open().await?;
    Ok((mesh, held))
}
