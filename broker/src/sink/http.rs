//! [`HttpSink`]: purges an HTTP cache with one request for each key.

use std::time::Duration;
use std::{fmt, io};

use tokio::task::JoinSet;
use ureq::Agent;
use ureq::http::header::{CONTENT_LENGTH, RETRY_AFTER, TRANSFER_ENCODING};
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};

use super::http_client::{REQUEST_TIMEOUT, agent, classify};
use super::http_template::Template;
use super::target::{Accepts, Batch, Receipt, Sink, SinkInfo};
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
/// | Any other, or none | The request is retried, after `Retry-After` if that is in seconds. |
///
/// Redirects are not followed. Errors and `Debug` output show only the scheme and the host.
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
    headers: HeaderMap,
    prefix: String,
    concurrency: usize,
}

#[derive(Clone)]
struct Endpoint {
    template: Template,
    /// `None` before the first request, and after one that got no response.
    agent: Option<Agent>,
    /// Whether the server has accepted a request.
    has_accepted: bool,
}

impl Endpoint {
    fn new(url: &str, placeholder: &str) -> Result<Self, BrokerError> {
        let template = Template::parse(url, placeholder)?;
        // Reports unusable certificate files now.
        agent(&template.server, 1)?;
        Ok(Self { template, agent: None, has_accepted: false })
    }
}

impl HttpSink {
    /// Creates a sink that sends `DELETE` to `url`, with the percent-encoded key in place of `{key}`.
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
            headers: HeaderMap::new(),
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
        let invalid = |problem| BrokerError::misconfigured(format!("invalid header: {problem}"));
        // The name is not quoted either, because it may be a whole header line.
        let name: HeaderName =
            name.parse().map_err(|_| invalid("the name is malformed; use one such as X-Token"))?;
        if name == CONTENT_LENGTH || name == TRANSFER_ENCODING {
            return Err(invalid("requests have no body; remove its length and encoding"));
        }
        let mut value = HeaderValue::from_str(value.trim_start_matches('\u{feff}').trim())
            .map_err(|_| invalid("the value has control characters; give one line of text"))?;
        value.set_sensitive(true);
        self.headers.try_append(name, value).map_err(|_| invalid("there are too many"))?;
        Ok(self)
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

    /// Sets the maximum number of requests in flight. Defaults to 8.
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
        SinkInfo::new(&self.keys.template.server, accepts)
            .prefix(&self.prefix)
            .batch_items_max(self.concurrency * ROUNDS_PER_BATCH)
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let (endpoint, keys) = match (batch, &mut self.prefixes) {
            (Batch::Keys(keys), _) => (&mut self.keys, keys.as_slice()),
            (Batch::Prefix(prefix), Some(endpoint)) => (endpoint, std::slice::from_ref(prefix)),
            _ => return Err(BrokerError::misconfigured("the HTTP sink cannot apply this batch")),
        };
        let agent = match &mut endpoint.agent {
            Some(agent) => agent.clone(),
            none => none.insert(agent(&endpoint.template.server, self.concurrency)?).clone(),
        };
        let (mut keys, mut requests, mut result) =
            (keys.iter().enumerate(), JoinSet::new(), Ok(()));
        loop {
            // After a failure, only the requests in flight finish.
            while result.is_ok()
                && requests.len() < self.concurrency
                && let Some((index, key)) = keys.next()
            {
                match endpoint.template.expand(key) {
                    Ok(url) => {
                        let (agent, method, headers) =
                            (agent.clone(), self.method.clone(), self.headers.clone());
                        requests
                            .spawn_blocking(move || (index, send(&agent, method, url, headers)));
                    }
                    Err(reason) => receipt.refuse(index, reason),
                }
            }
            let Some(joined) = requests.join_next().await else { return result };
            let (index, response) = joined.map_err(BrokerError::unavailable)?;
            let settled = response.inspect_err(|_| endpoint.agent = None).and_then(
                |(status, retry_after)| {
                    retry_after.into_iter().for_each(|delay| receipt.retry_after(delay));
                    settle(receipt, index, status, &mut endpoint.has_accepted)
                },
            );
            result = result.and(settled);
        }
    }
}

/// Sends one request, and returns the status and any `Retry-After` delay.
fn send(
    agent: &Agent,
    method: Method,
    url: Uri,
    headers: HeaderMap,
) -> Result<(StatusCode, Option<Duration>), BrokerError> {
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
        200..=299 | 404 | 410 => {
            *has_accepted = true;
            receipt.accept(index);
        }
        400 if *has_accepted => receipt.refuse(index, &problem),
        412..=414 | 422 => receipt.refuse(index, &problem),
        408 | 409 | 423 | 425 | 429 | 500.. => return Err(BrokerError::unavailable(&problem)),
        300..=399 => return misconfigured("redirects are not followed, so use the final URL"),
        401 | 403 | 407 => return misconfigured("check the credentials in the sink's headers"),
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
