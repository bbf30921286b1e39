//! Streams a namespace's invalidations from a service to its users' browsers.
//!
//! The `weft-browser` package reads this stream to keep its cache coherent. Events name keys and
//! tags, and never contain values. See `docs/guide/browser.md`.

use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::routing::get;
use tokio::sync::Semaphore;
use weft::{InvalidName, Mesh};

pub use crate::http::Subject;
use crate::http::{EventStream, refusal};

/// The maximum number of open streams per router. Each one examines every batch that the peer
/// applies. Further requests get 503, and browsers retry them.
pub const STREAMS_MAX: usize = 10_000;

/// Returns a router that serves the invalidations of `namespace` at `GET /events`.
///
/// `authorize` decides what a request may see. It returns a filter, which is called for each
/// invalidated key and tag, or `None` to respond with 401. Both run on the server's runtime and
/// must not block. If identifying the user needs I/O, do it in a middleware and read the result
/// from the request's extensions. A stream ends after five minutes, and the browser's next request
/// is authorised again.
///
/// The router [requests](Mesh::request_keys) the namespace's keys from all writers while it exists.
///
/// Streams end when the peer leaves, so call [`Mesh::leave`] before waiting for the server's
/// graceful shutdown.
///
/// # Errors
///
/// Returns [`InvalidName`] if `namespace` is not a valid name.
///
/// # Examples
///
/// ```
/// use axum::Router;
/// use axum::http::request::Parts;
/// use weft_agent::events::{self, Subject};
///
/// /// Added to the request by the application's login middleware. The ID has no `:`.
/// #[derive(Clone)]
/// struct User(String);
///
/// fn app(mesh: &weft::Mesh) -> Result<Router, weft::InvalidName> {
///     let events = events::router(mesh, "notes", |request: &Parts| {
///         let prefix = format!("{}:", request.extensions.get::<User>()?.0);
///         Some(move |subject: Subject<'_>| subject.as_str().starts_with(&prefix))
///     })?;
///     Ok(Router::new().nest("/weft", events))
/// }
/// ```
pub fn router<S, A, F>(mesh: &Mesh, namespace: &str, authorize: A) -> Result<Router<S>, InvalidName>
where
    S: Clone + Send + Sync + 'static,
    A: Fn(&Parts) -> Option<F> + Send + Sync + 'static,
    F: Fn(Subject<'_>) -> bool + Send + 'static,
{
    let key_request = Arc::new(mesh.request_keys(namespace)?);
    let (mesh, namespace, authorize) = (mesh.clone(), namespace.to_owned(), Arc::new(authorize));
    let streams = Arc::new(Semaphore::new(STREAMS_MAX));
    let handler = move |request: Parts| async move {
        let Some(allows) = authorize(&request) else {
            return refusal(StatusCode::UNAUTHORIZED, "sign in to receive invalidations");
        };
        let Ok(permit) = streams.try_acquire_owned() else {
            let message = "too many event streams are open; try again later";
            return refusal(StatusCode::SERVICE_UNAVAILABLE, message);
        };
        let stream =
            EventStream { mesh, namespace, allows, _permit: Box::new((permit, key_request)) };
        stream.respond(&request.headers).await
    };
    Ok(Router::new().route("/events", get(handler)))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn request(addr: SocketAddr, headers: &str) -> Lines<BufReader<TcpStream>> {
        let mut stream = TcpStream::connect(addr).await.expect("connect");
        let head = format!("GET /weft/events HTTP/1.1\r\nHost: shop\r\n{headers}\r\n");
        stream.write_all(head.as_bytes()).await.expect("send");
        BufReader::new(stream).lines()
    }

    async fn line_with(lines: &mut Lines<BufReader<TcpStream>>, text: &str) -> String {
        loop {
            let line = lines.next_line().await.expect("read").expect("the stream is open");
            if line.contains(text) {
                return line;
            }
        }
    }

    #[tokio::test]
    async fn each_user_gets_a_filtered_stream_and_others_are_refused() {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let mesh = Mesh::builder("shop").bind(any_port).start().await.unwrap();
        let notes = mesh.cache::<u8>("notes").unwrap();
        let authorize = |request: &Parts| {
            let prefix = format!("{}:", request.headers.get("user")?.to_str().ok()?);
            Some(move |subject: Subject<'_>| subject.as_str().starts_with(&prefix))
        };
        assert!(router::<(), _, _>(&mesh, "two words", authorize).is_err());
        let app = Router::new().nest("/weft", router(&mesh, "notes", authorize).unwrap());
        let listener = TcpListener::bind(any_port).await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, app).into_future());

        assert!(line_with(&mut request(addr, "").await, "HTTP").await.contains("401"));
        let mut streams = Vec::new();
        for user in ["ann", "bob"] {
            let mut lines = request(addr, &format!("User: {user}\r\n")).await;
            assert!(line_with(&mut lines, "content-type").await.ends_with("text/event-stream"));
            line_with(&mut lines, "ping").await;
            streams.push((user, lines));
        }
        notes.invalidate_keys(["ann:1", "bob:1"]).await.unwrap();
        for (user, lines) in &mut streams {
            let event = line_with(lines, "invalidate").await;
            assert!(event.contains(&format!(r#""keys":["{user}:1"]"#)), "{event}");
        }
        mesh.leave().await;
        let status = line_with(&mut request(addr, "User: ann\r\n").await, "HTTP").await;
        assert!(status.contains("503"), "{status}");
    }
}
