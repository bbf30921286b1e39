//! Fuzz target that feeds arbitrary bytes to the admin interface as one HTTP connection.

use std::sync::Arc;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use weft::Mesh;

use super::limits::{HEAD_BYTES_MAX, HEADERS_MAX, READ_BUFFER_BYTES_MAX};
use super::routes::router;
use super::serve::Connection;
use super::state::{Admin, Namespaces};

const STREAMS: [&str; 3] = ["/watch", "/invalidated", "/events"];

/// Returns a fuzz target that treats each input as everything a client sends on one connection.
///
/// For any input, the connection must end, and the response must be empty or HTTP.
pub(crate) fn request_target() -> impl FnMut(&[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("failed to build the runtime");
    let [running, left] = [false, true].map(|has_left| {
        let mesh = runtime
            .block_on(Mesh::standalone("test").start())
            .expect("failed to start a standalone mesh");
        if has_left {
            runtime.block_on(mesh.leave());
        }
        let namespaces = Namespaces::open(&mesh, &[], 0, None);
        TowerToHyperService::new(router(Admin::new(mesh, namespaces, None)))
    });
    move |bytes| {
        let (running, left) = (running.clone(), left.clone());
        // A trusted connection can reach every route.
        let connection = Connection::new(true, None);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(Arc::clone(&connection));
            // A response that follows the mesh's changes ends only when the peer has left.
            let follows = |route| request.uri().path().ends_with(route);
            if STREAMS.into_iter().any(follows) {
                left.call(request)
            } else {
                running.call(request)
            }
        });
        let response = runtime.block_on(async {
            let (mut client, server) = UnixStream::pair().expect("failed to create a socket pair");
            let server_side = http1::Builder::new()
                .max_header_size(HEAD_BYTES_MAX)
                .max_buf_size(READ_BUFFER_BYTES_MAX)
                .max_headers(HEADERS_MAX)
                .serve_connection(TokioIo::new(server), service);
            let client_side = async {
                // The server may close the connection early when it rejects a request.
                let _ = client.write_all(bytes).await;
                let _ = client.shutdown().await;
                let mut response = Vec::new();
                let _ = client.read_to_end(&mut response).await;
                response
            };
            let (_, response) = tokio::join!(server_side, client_side);
            response
        });
        assert!(response.is_empty() || response.starts_with(b"HTTP/1."), "{response:?}");
    }
}
