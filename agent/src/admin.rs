//! The admin HTTP interface for a service that embeds a mesh.
//!
//! [`AdminInterface`] serves the routes of `weft agent`, so `weft status`, `weft members`,
//! `weft watch`, Prometheus and health probes work against the service. This module is available
//! without the `cli` feature.

use std::net::SocketAddr;

use thiserror::Error;
use weft::Mesh;

use crate::http::{Admin, BearerToken, Listeners, Namespaces, router, serve};

/// An admin HTTP server for one mesh, bound to an address and ready to [serve](Self::serve).
///
/// The routes are listed in `docs/reference/http-api.md`. The `/v1/values` routes are an exception:
/// they return 404, because the service's own codecs read and write its replicated values.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use weft_agent::admin::AdminInterface;
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await?;
/// println!("weft status --agent http://{}", admin.addr());
/// tokio::spawn(admin.serve());
/// # Ok(()) }
/// ```
///
/// # Access control
///
/// Without a bearer token the server binds only to loopback, where any local user can read status,
/// members, key IDs and metrics. With a token, only `/livez` and `/readyz` are public.
///
/// All other requests need the token. On Linux, a server on loopback also listens on the abstract
/// Unix socket `weft/ADDRESS`, where root and the service's own user need no token.
///
/// The server speaks plain HTTP. Use a TLS proxy if the token crosses a network.
#[must_use = "requests are not answered until `serve` is awaited"]
pub struct AdminInterface {
    listeners: Listeners,
    addr: SocketAddr,
    admin: Admin,
}

/// An error returned by [`AdminInterface::bind`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The TCP address or its Unix socket could not be bound.
    #[error("{0}")]
    Listen(String),
    /// The bearer token is not 16 to 1,024 printable ASCII characters without spaces.
    #[error("{0}")]
    Token(String),
    /// The address is not a loopback address and no bearer token was given.
    #[error(
        "cannot serve the admin interface on {0} without a bearer token: set a token or use a \
         loopback address"
    )]
    Insecure(SocketAddr),
}

impl AdminInterface {
    /// Binds the admin interface of `mesh` to `addr`.
    ///
    /// With port 0 the operating system chooses a port, which [`addr`](Self::addr) returns. `token`
    /// is the bearer token that clients must present: 16 to 1,024 printable ASCII characters
    /// without spaces. Surrounding whitespace is ignored.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Token`] if the token is invalid.
    /// - [`AdminError::Insecure`] if `addr` is not loopback and `token` is `None`.
    /// - [`AdminError::Listen`] if the address cannot be bound.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime with I/O enabled.
    pub async fn bind(
        mesh: &Mesh,
        addr: impl Into<SocketAddr>,
        token: Option<&str>,
    ) -> Result<Self, AdminError> {
        let (token, addr) = (token.map(BearerToken::new).transpose(), addr.into());
        let token = token.map_err(AdminError::Token)?;
        if token.is_none() && !addr.ip().is_loopback() {
            return Err(AdminError::Insecure(addr));
        }
        let listeners = Listeners::open(addr).await.map_err(AdminError::Listen)?;
        let addr = listeners.addr().map_err(|error| AdminError::Listen(error.to_string()))?;
        let admin = Admin::new(mesh.clone(), Namespaces::open(mesh, &[], 0, None), token);
        Ok(Self { listeners, addr, admin: admin.embedded() })
    }

    /// Returns the TCP address that the server is bound to.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves requests until this future is dropped or the peer [leaves](Mesh::leave) the mesh.
    ///
    /// The server owns a [`Mesh`] handle, so the peer keeps running even if every other handle is
    /// dropped. WebSocket watch streams outlive this future and continue until the peer leaves.
    pub async fn serve(self) {
        let mesh = self.admin.mesh().clone();
        tokio::select! {
            () = serve(self.listeners, router(self.admin)) => {}
            () = mesh.closed() => {}
        }
    }
}

impl std::fmt::Debug for AdminInterface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminInterface").field("addr", &self.addr).finish_non_exhaustive()
    }
}
