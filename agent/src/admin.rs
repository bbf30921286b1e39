//! The admin HTTP interface for a service that embeds a mesh.
//!
//! [`router`] returns the routes and the dashboard of `weft agent` for mounting in an axum service,
//! and [`AdminInterface`] serves them on a port of their own. Either way, `weft status`,
//! `weft top`, `weft doctor`, Prometheus and health probes work against the service. This module is
//! available without the `cli` feature.

use std::net::SocketAddr;

use axum::Router;
use thiserror::Error;
use weft::Mesh;

use crate::http::{self, Admin, BearerToken, Listeners, Namespaces, Origin, serve};

/// Returns the admin API and the dashboard of `mesh`, for mounting in an axum 0.8 service.
///
/// The routes are those of [`AdminInterface`]. Clients include the prefix in the address, as in
/// `weft status --agent http://127.0.0.1:8080/weft`.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let token = "a-token-from-your-secret-store";
/// use axum::{Router, routing::get};
/// use weft_agent::admin::{self, Auth};
///
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let app: Router = Router::new()
///     .route("/", get(async || "the shop"))
///     .nest_service("/weft", admin::router(&mesh, Auth::token(token)?));
/// # Ok(()) }
/// ```
///
/// # Mounting
///
/// - [`Router::nest_service`] serves the dashboard at both `/weft` and `/weft/`.
/// - [`Router::nest`] also works, but axum then does not route `/weft/`.
/// - [`Router::merge`] mounts the routes at the root. It panics if the service has a route with the
///   same path, such as `/` or `/metrics`.
///
/// The limits on connections and on slow clients are those of the service's server.
///
/// # Shutdown
///
/// The router owns a [`Mesh`] handle. Its event streams end when the peer [leaves](Mesh::leave), so
/// leave before waiting for open connections: in the future passed to `with_graceful_shutdown`.
pub fn router<S>(mesh: &Mesh, auth: Auth) -> Router<S> {
    http::mountable_router(embedded(mesh, auth.token).with_origins(auth.origins))
}

/// The access control of a [`router`].
///
/// The router cannot tell which addresses the service listens on or which user connects. It
/// therefore trusts no local user, and a token is needed unless [`Auth::anonymous`] waives it.
#[derive(Clone, Debug)]
pub struct Auth {
    token: Option<BearerToken>,
    origins: Vec<Origin>,
}

impl Auth {
    /// Requires a bearer token. Health checks and the dashboard's static files remain public, and
    /// `weft dashboard` uses the token to sign a browser in.
    ///
    /// # Errors
    ///
    /// Returns [`AdminError::Token`] unless the token is 16 to 1,024 printable ASCII characters
    /// without spaces. Surrounding whitespace is ignored.
    pub fn token(token: &str) -> Result<Self, AdminError> {
        let token = BearerToken::new(token).map_err(AdminError::Token)?;
        Ok(Self { token: Some(token), origins: Vec::new() })
    }

    /// Lets any client of the service read status, members, key IDs, metrics and the fleet's state.
    /// Everything else, including signing in to the dashboard, is refused.
    #[must_use]
    pub const fn anonymous() -> Self {
        Self { token: None, origins: Vec::new() }
    }

    /// Accepts requests for `origin`, such as `https://shop.example.com` or `http://shop:8080`.
    ///
    /// By default, clients must use an IP address or `localhost`, which prevents DNS rebinding.
    /// Call this once for each host name or TLS proxy through which they reach the service.
    ///
    /// # Errors
    ///
    /// Returns [`AdminError::Origin`] unless `origin` is `http://` or `https://`, a host and an
    /// optional port.
    pub fn allow_origin(mut self, origin: &str) -> Result<Self, AdminError> {
        self.origins.push(origin.parse().map_err(AdminError::Origin)?);
        Ok(self)
    }
}

fn embedded(mesh: &Mesh, token: Option<BearerToken>) -> Admin {
    Admin::new(mesh.clone(), Namespaces::open(mesh, &[], 0, None), token).embedded()
}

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
/// members, key IDs and metrics. With a token, only health checks and the dashboard's static files
/// are public.
///
/// All other requests need the token. A server on loopback also listens on a Unix socket, where
/// root and the service's own user need no token: the abstract socket `weft/ADDRESS` on Linux, and
/// the file `/tmp/weft-UID/ADDRESS` on macOS.
///
/// The server speaks plain HTTP. Use a TLS proxy if the token crosses a network.
#[must_use = "requests are not answered until `serve` is awaited"]
pub struct AdminInterface {
    listeners: Listeners,
    addr: SocketAddr,
    admin: Admin,
    origins: Vec<Origin>,
}

/// An error in setting up an [`AdminInterface`] or an [`Auth`].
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
    /// An allowed origin is not `http://` or `https://`, a host and an optional port.
    #[error("{0}")]
    Origin(String),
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
        Ok(Self { listeners, addr, admin: embedded(mesh, token), origins: Vec::new() })
    }

    /// Accepts requests for `origin`, such as that of a TLS proxy. See [`Auth::allow_origin`].
    ///
    /// # Errors
    ///
    /// Returns [`AdminError::Origin`] if `origin` is invalid.
    pub fn allow_origin(mut self, origin: &str) -> Result<Self, AdminError> {
        self.origins.push(origin.parse().map_err(AdminError::Origin)?);
        Ok(self)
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
            () = serve(self.listeners, http::router(self.admin.with_origins(self.origins))) => {}
            () = mesh.closed() => {}
        }
    }
}

impl std::fmt::Debug for AdminInterface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminInterface").field("addr", &self.addr).finish_non_exhaustive()
    }
}
