//! [`HttpSink`]: purges an HTTP cache with one request for each key.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, io};

use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use ureq::Agent;
use ureq::http::header::RETRY_AFTER;
use ureq::http::{HeaderMap, Method, Request, StatusCode, Uri};

use super::http_client::{REQUEST_TIMEOUT, agent, classify};
use super::http_headers::Headers;
use super::http_patience::Patience;
use super::http_template::Template;
use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::BrokerError;

const CONCURRENCY_DEFAULT: usize = 8;
/// Each request in flight occupies a thread.
const CONCURRENCY_MAX: usize = 64;
/// A batch has this many requests for each connection, so that it ends within the runner's limit.
const ROUNDS_PER_BATCH: usize = 10;
const _: () = assert!(ROUNDS_PER_BATCH as u64 * REQUEST_TIMEOUT.as_secs() < 120);
/// A body is read only to reuse the connection. After a longer one, the connection is closed.
const BODY_BYTES_MAX: u64 = 64 * 1024;

/// A sink that sends one HTTP request for each invalidated key, for example to a CDN.
///
/// | Response | Effect |
/// | --- | --- |
/// | 2xx, 404, 410 | The key is purged. |
/// | 412 to 414, 422 | The key is refused. |
/// | 400 | The key is refused if the server has accepted another. Otherwise it is retried. |
/// | 403 | The key is set aside. |
/// | Any other, or none | The key is retried, and set aside if others succeed. |
///
/// Redirects are not followed. Errors and `Debug` output show only the scheme and the host.
///
/// `Retry-After` is obeyed if it is in seconds, up to one minute. The sink waits four times as long
/// as its slowest recent purge, from 1 to 10 seconds. An abandoned request stays open for the rest
/// of the 10 seconds, outside the concurrency limit. At most 64 KiB each of a response's headers
/// and body are read.
///
/// ```
/// # fn main() -> Result<(), weft_broker::BrokerError> {
/// let sink = weft_broker::sink::HttpSink::new("https://cdn.internal/pages/{key}")?
///     .method("PURGE")?
///     .header("Authorization", "Bearer secret")?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct HttpSink {
    keys: Endpoint,
    prefixes: Option<Endpoint>,
    method: Method,
    headers: Headers,
    prefix: String,
    concurrency: usize,
}

#[derive(Clone)]
struct Endpoint {
    template: Template,
    /// `None` before the first request, and after a batch in which nothing worked.
    client: Option<Agent>,
    patience: Patience,
    /// Whether the server has accepted a request.
    has_accepted: bool,
}

impl Endpoint {
    fn new(url: &str, placeholder: &str) -> Result<Self, BrokerError> {
        let template = Template::parse(url, placeholder)?;
        // Reports unusable certificate files now.
        agent(&template.server, 1)?;
        Ok(Self { template, client: None, patience: Patience::default(), has_accepted: false })
    }
}

impl HttpSink {
    /// Creates a sink that sends `DELETE` to `url`, with the percent-encoded key in place of `{key}`.
    ///
    /// For keys that are paths, write `{+key}` in a URL without a query. It keeps `/`, `?`, `%` and
    /// the other characters that browsers send as they are. Where clients differ, it purges each
    /// spelling.
    ///
    /// The query parameters `ca_file`, `cert_file` and `key_file` configure TLS as in a
    /// [`ServerUrl`](crate::ServerUrl), and are not sent. Keys are refused if they are empty, make
    /// the URL longer than 8,000 bytes, or would put `.`, `..` or only slashes into the path.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is malformed, has credentials or lacks `{key}` in its path or
    /// query, or if a certificate file cannot be used.
    pub fn new(url: &str) -> Result<Self, BrokerError> {
        Ok(Self {
            keys: Endpoint::new(url, "{key}")?,
            prefixes: None,
            method: Method::DELETE,
            headers: Headers::default(),
            prefix: String::new(),
            concurrency: CONCURRENCY_DEFAULT,
        })
    }

    /// Sets the method, such as `PURGE` or `POST`. Requests have no body.
    ///
    /// # Errors
    ///
    /// Returns an error if `method` is not a valid method, or is `CONNECT`.
    pub fn method(self, method: &str) -> Result<Self, BrokerError> {
        match method.to_ascii_uppercase().parse() {
            Ok(method) if method != Method::CONNECT => Ok(Self { method, ..self }),
            _ => Err(BrokerError::misconfigured("invalid HTTP method; use one such as PURGE")),
        }
    }

    /// Adds a header to every request. Its value is treated as a secret.
    ///
    /// # Errors
    ///
    /// Returns an error if the name or the value is invalid, or if the header describes a body.
    pub fn header(mut self, name: &str, value: &str) -> Result<Self, BrokerError> {
        self.headers.add(name, value).map(|()| self)
    }

    /// Adds a header whose value is in a file. The sink reads the file for each batch, so a token can
    /// be replaced without a restart.
    ///
    /// # Errors
    ///
    /// Same as [`header`](Self::header), and an error if the file cannot be read.
    pub fn header_file(
        mut self,
        name: &str,
        path: impl Into<PathBuf>,
    ) -> Result<Self, BrokerError> {
        self.headers.add_file(name, path.into()).map(|()| self)
    }

    /// Sets the text to put before every key. It is percent-encoded with the key.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }

    /// Sets the URL that purges every key that starts with `{prefix}`. It receives the same method
    /// and headers. Without it, prefix invalidations are gaps, and gaps cannot be cleared.
    ///
    /// # Errors
    ///
    /// Same as [`new`](Self::new).
    pub fn prefix_url(self, url: &str) -> Result<Self, BrokerError> {
        Ok(Self { prefixes: Some(Endpoint::new(url, "{prefix}")?), ..self })
    }

    /// Sets the maximum number of requests in flight for new keys. Defaults to 8. Retries of keys
    /// that are set aside can add as many.
    ///
    /// # Errors
    ///
    /// Returns an error unless `requests` is from 1 to 64.
    pub fn concurrency(self, requests: usize) -> Result<Self, BrokerError> {
        if !(1..=CONCURRENCY_MAX).contains(&requests) {
            let problem = format!("invalid concurrency {requests}; use 1 to {CONCURRENCY_MAX}");
            return Err(BrokerError::misconfigured(problem));
        }
        Ok(Self { concurrency: requests, ..self })
    }
}

impl Sink for HttpSink {
    fn info(&self) -> SinkInfo {
        let accepts =
            if self.prefixes.is_some() { Accepts::KeysAndPrefixes } else { Accepts::Keys };
        let route = Some(self.keys.template.digest(self.headers.host()));
        SinkInfo { route, ..SinkInfo::new(&self.keys.template.server, accepts) }
            .prefix(&self.prefix)
            .batch_items_max(self.concurrency * ROUNDS_PER_BATCH)
    }

    fn duplicate(&self) -> Option<DynSink> {
        let mut sink = self.clone();
        sink.prefixes.iter_mut().chain([&mut sink.keys]).for_each(|it| it.client = None);
        Some(DynSink::new(sink))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let (endpoint, keys) = match (batch, &mut self.prefixes) {
            (Batch::Keys(keys), _) => (&mut self.keys, keys.as_slice()),
            (Batch::Prefix(prefix), Some(endpoint)) => (endpoint, std::slice::from_ref(prefix)),
            _ => return Err(BrokerError::misconfigured("the HTTP sink cannot apply this batch")),
        };
        let headers = self.headers.read()?;
        let agent = match endpoint.client.take() {
            Some(client) => client,
            None => agent(&endpoint.template.server, self.concurrency)?,
        };
        let (mut keys, mut requests, mut result) =
            (keys.iter().enumerate(), JoinSet::new(), Ok(()));
        let (mut failures_in_a_row, mut has_worked) = (0, false);
        loop {
            // A target that is down gets one round of requests.
            while (result.is_ok() || receipt.retry_after.is_none())
                && requests.len() + failures_in_a_row < self.concurrency
                && let Some((index, key)) = keys.next()
            {
                match endpoint.template.expand(key) {
                    Ok(urls) => {
                        let (agent, method, headers) =
                            (agent.clone(), self.method.clone(), headers.clone());
                        let send = move |url| send(&agent, method.clone(), url, headers.clone());
                        let purging = purge(urls, endpoint.patience.clone(), send);
                        requests.spawn(async move { (index, purging.await) });
                    }
                    Err(reason) => receipt.refuse(index, reason),
                }
            }
            let Some(joined) = requests.join_next().await else { break };
            let (index, response) = joined.map_err(BrokerError::unavailable)?;
            let status = response.as_ref().ok().map(|(status, _)| *status);
            let settled = response.and_then(|(status, retry_after)| {
                let throttled = (status == StatusCode::TOO_MANY_REQUESTS).then_some(Duration::ZERO);
                settle(receipt, index, status, &mut endpoint.has_accepted).inspect_err(|_| {
                    retry_after
                        .or(throttled)
                        .into_iter()
                        .for_each(|delay| receipt.retry_after(delay));
                })
            });
            match &settled {
                Ok(()) => has_worked = true,
                // Access rules often concern single paths. Other errors may concern all of them.
                Err(error) if status == Some(StatusCode::FORBIDDEN) => {
                    receipt.fail(index, error.clone())
                }
                Err(error) => receipt.fail(index, BrokerError::unavailable(error)),
            }
            failures_in_a_row = if settled.is_ok() { 0 } else { failures_in_a_row + 1 };
            result = result.and(settled);
        }
        endpoint.client = has_worked.then_some(agent);
        result
    }
}

/// The status of a response, and any `Retry-After` delay.
type Response = Result<(StatusCode, Option<Duration>), BrokerError>;

const fn is_purged(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200..=299 | 404 | 410)
}

/// Requests the URLs of one key, until one fails. A request that is abandoned continues until its
/// own timeout.
async fn purge(
    urls: Vec<Uri>,
    patience: Patience,
    send: impl Fn(Uri) -> Response + Send + 'static,
) -> Response {
    let (limit, started_at) = (patience.limit(), Instant::now());
    let sending = spawn_blocking(move || {
        for url in urls {
            let response = send(url)?;
            if !is_purged(response.0) {
                return Ok(response);
            }
        }
        patience.record(started_at, Instant::now());
        Ok((StatusCode::OK, None))
    });
    let late =
        |_| BrokerError::unavailable(format_args!("no response within {} s", limit.as_secs()));
    timeout(limit, sending).await.map_err(late)?.map_err(BrokerError::unavailable)?
}

fn send(agent: &Agent, method: Method, url: Uri, headers: HeaderMap) -> Response {
    // Servers can require `Content-Length: 0` with these methods.
    let has_body = [Method::POST, Method::PUT, Method::PATCH].contains(&method);
    let mut request = Request::new(());
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, url, headers);
    let response = if has_body { agent.run(request.map(|()| "")) } else { agent.run(request) };
    let (head, body) = response.map_err(|error| classify(&error))?.into_parts();
    // The status decides, so an error in the body only costs the connection.
    let _ = io::copy(&mut body.into_with_config().limit(BODY_BYTES_MAX).reader(), &mut io::sink());
    let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Ok((head.status, seconds.map(Duration::from_secs)))
}

/// Records the response for one item, or returns the reason to retry it.
fn settle(
    receipt: &mut Receipt,
    index: usize,
    status: StatusCode,
    has_accepted: &mut bool,
) -> Result<(), BrokerError> {
    let problem = format!("the server responded with {status}");
    let misconfigured = |remedy| Err(BrokerError::misconfigured(format!("{problem}; {remedy}")));
    match status.as_u16() {
        _ if is_purged(status) => {
            *has_accepted = true;
            receipt.accept(index);
        }
        400 if *has_accepted => receipt.refuse(index, &problem),
        412..=414 | 422 => receipt.refuse(index, &problem),
        408 | 409 | 423 | 425 | 429 | 500.. => return Err(BrokerError::unavailable(&problem)),
        300..=399 => return misconfigured("redirects are not followed, so use the final URL"),
        403 => return misconfigured("check its access rules, and the sink's credentials"),
        401 | 407 => return misconfigured("check the credentials in the sink's headers"),
        _ => return misconfigured("check the sink's method, URL and headers"),
    }
    Ok(())
}

impl fmt::Debug for HttpSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpSink")
            .field("server", &self.keys.template.server)
            .field("method", &self.method)
            .finish_non_exhaustive()
    }
}
