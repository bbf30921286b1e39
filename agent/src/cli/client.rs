//! Blocking HTTP client for the admin API, and the flags shared by all client commands.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::uri::Authority;
use ureq::http::{Response, Uri};
use ureq::unversioned::transport::{Connector as _, DefaultConnector, TcpConnector};
use ureq::{Agent, Body, RequestBuilder};

use super::exit::{AGENT, CONFIG, Failure, UNREACHABLE, USAGE};
use super::output::{self, Format, printable};
use super::resolver::AgentResolver;
use super::unix_socket::UnixConnector;
use crate::config::{Secret, read_secret, secret_file_name};
use crate::http::types::{ErrorBody, SCHEMA};
use crate::http::{BODY_BYTES_MAX, BearerToken, HEAD_BYTES_MAX, KEEPALIVE_INTERVAL, URI_BYTES_MAX};

/// The longest DNS name with a port.
const AUTHORITY_BYTES_MAX: usize = 253 + ":65535".len();
/// The longest path prefix. With the longest host and target, a URL stays within 65,534 bytes.
const PREFIX_BYTES_MAX: usize = 64;
const _: () =
    assert!("http://".len() + AUTHORITY_BYTES_MAX + PREFIX_BYTES_MAX + URI_BYTES_MAX <= 65_534);
/// Space reserved in the request head for the bearer token and the standard headers.
const STANDARD_HEADERS_BYTES: usize = 2 * 1024;

/// Size limit of a response, far above what an agent sends: a status with 1,000 streams is 200 KB.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Number of missed keepalives after which a watch stream is considered dead.
const KEEPALIVES_MISSED_MAX: u32 = 3;

/// Flags shared by all client commands.
#[derive(Clone, Debug, Args)]
pub(super) struct ClientArgs {
    /// Address of the agent's admin API: a URL with an optional path, HOST:PORT, or a local port
    ///
    /// The path is the prefix under which a service mounts the API. The host must be an IP address,
    /// localhost or a name that the agent's --http-origin allows. HTTPS and proxies are not
    /// supported. --http is an alias.
    #[arg(
        long,
        alias = "http",
        env = "WEFT_AGENT",
        value_name = "URL",
        default_value = "http://127.0.0.1:7980",
        value_parser = base_url,
        help_heading = "Agent"
    )]
    agent: String,
    /// File with the bearer token; or set WEFT_HTTP_TOKEN to the token itself
    #[arg(long, env = "WEFT_HTTP_TOKEN_FILE", value_name = "FILE", help_heading = "Agent")]
    token_file: Option<PathBuf>,
    /// Output format
    #[arg(
        short,
        long,
        env = "WEFT_OUTPUT",
        value_name = "FORMAT",
        default_value = "table",
        help_heading = "Agent"
    )]
    pub(super) output: Format,
}

/// The `--timeout` flag of commands that send a single request.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct TimeoutArgs {
    /// Request timeout
    #[arg(
        long,
        env = "WEFT_TIMEOUT",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = crate::config::duration::parse_timeout,
        help_heading = "Agent"
    )]
    pub(super) timeout: Duration,
}

/// The agent to contact and the request timeout.
#[derive(Debug, Args)]
pub(super) struct ConnectionArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    #[command(flatten)]
    pub(super) timeout: TimeoutArgs,
}

impl ConnectionArgs {
    pub(super) fn client(&self) -> Result<Client, Failure> {
        Client::new(&self.client, self.timeout.timeout)
    }
}

/// Splits the values of a repeatable, comma-separated flag.
pub(super) fn list(flag: &str, values: &[String]) -> Result<Vec<String>, Failure> {
    weft::text::list::split_all(values)
        .map_err(|error| Failure::new(USAGE, format!("{flag}: {error}")))
}

/// HTTP status for a missing or incorrect bearer token.
const UNAUTHORIZED: u16 = 401;

/// Parses `[http://]HOST[:PORT]`, `:PORT` or `PORT`, followed by the path under which a service
/// mounts the API, if any. Without a host, the agent is on loopback.
fn base_url(text: &str) -> Result<String, String> {
    const EXPECTED: &str = "expected http://HOST:PORT, HOST:PORT or a port, such as localhost:7980";
    let text = weft::text::trim(text);
    let rest = match text.split_once("://") {
        None => text,
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
        Some(_) => return Err(format!("only plain HTTP is supported: {EXPECTED}")),
    };
    let (rest, prefix) = split_prefix(rest)?;
    let port = rest.strip_prefix(':').unwrap_or(rest);
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit());
    let rest = if is_port { format!("127.0.0.1:{port}") } else { rest.to_owned() };
    let is_valid = rest.parse::<Authority>().is_ok_and(|authority| {
        let has_valid_port = authority.port_u16().is_some() || authority.host() == rest;
        has_valid_port && !rest.contains('@') && rest.len() <= AUTHORITY_BYTES_MAX
    });
    if is_valid { Ok(format!("http://{rest}{prefix}")) } else { Err(EXPECTED.to_owned()) }
}

/// Splits a URL without a scheme into its authority and its path, which has no trailing slash.
pub(super) fn split_prefix(url: &str) -> Result<(&str, &str), String> {
    let url = url.trim_end_matches('/');
    let (authority, prefix) = url.split_at(url.find('/').unwrap_or(url.len()));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%:@+=".contains(&byte);
    if prefix.len() > PREFIX_BYTES_MAX || !prefix.bytes().all(is_allowed) {
        return Err(format!(
            "the path must be a prefix such as /weft, of at most {PREFIX_BYTES_MAX} bytes and \
             without a query, fragment or spaces"
        ));
    }
    Ok((authority, prefix))
}

/// Rejects a part of a request that exceeds the agent's limit, before anything is sent.
fn check_size(part: &str, bytes: usize, bytes_max: usize) -> Result<(), Failure> {
    if bytes > bytes_max {
        let problem = format!(
            "the arguments are too long: the request {part} would have {bytes} bytes, and the \
             limit is {bytes_max}"
        );
        return Err(Failure::new(USAGE, problem));
    }
    Ok(())
}

/// A response from the agent: the HTTP status and the JSON body.
#[derive(Debug)]
pub(super) struct ApiResponse {
    pub(super) status: u16,
    pub(super) document: Value,
}

impl ApiResponse {
    /// Deserializes the body.
    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        T::deserialize(&self.document)
            .map_err(|error| Failure::new(AGENT, format!("invalid agent response: {error}")))
    }

    /// Prints the body as JSON, or as text rendered by `table`.
    pub(super) fn print<T: DeserializeOwned>(
        &self,
        format: Format,
        table: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        let text = match format {
            Format::Json => format!("{}\n", self.document),
            Format::Table => table(&self.read()?),
        };
        output::print_as(format, &text).map(|_| ())
    }
}

/// The reason why a `POST` has no response.
#[derive(Debug)]
pub(super) enum PostError {
    /// The request never left this process.
    NotSent(Failure),
    /// The agent may have received the request.
    MaybeSent(Failure),
}

/// An HTTP client for one agent. Clones share their connections.
#[derive(Clone)]
pub(super) struct Client {
    http: Agent,
    base: String,
    token: Option<BearerToken>,
    /// Overrides the timeout that the client was created with.
    timeout: Option<Duration>,
}

impl Client {
    /// Creates a client whose requests must complete within `timeout`.
    pub(super) fn new(args: &ClientArgs, timeout: Duration) -> Result<Self, Failure> {
        let config = base_config().timeout_global(Some(timeout)).build();
        Self::with_config(args, config)
    }

    /// Creates a client for unbounded streams. The response must start within `timeout`, and
    /// keepalives must continue to arrive.
    pub(super) fn streaming(args: &ClientArgs, timeout: Duration) -> Result<Self, Failure> {
        let config = base_config()
            .timeout_connect(Some(timeout))
            .timeout_recv_response(Some(timeout))
            .timeout_per_read(Some(KEEPALIVE_INTERVAL * KEEPALIVES_MISSED_MAX))
            .build();
        Self::with_config(args, config)
    }

    fn with_config(args: &ClientArgs, config: ureq::config::Config) -> Result<Self, Failure> {
        let token = token(args).map_err(|problem| Failure::new(CONFIG, problem))?;
        let http = if token.is_some() {
            Agent::with_parts(config, DefaultConnector::default(), AgentResolver)
        } else {
            let connector = UnixConnector.chain(TcpConnector::default());
            Agent::with_parts(config, connector, AgentResolver)
        };
        Ok(Self { http, base: args.agent.clone(), token, timeout: None })
    }

    /// Returns a clone whose requests must complete within `timeout`.
    pub(super) fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// Returns the URL of the admin API, without a trailing slash.
    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Adds the timeout and the bearer token to a request.
    fn prepare<B>(&self, mut request: RequestBuilder<B>) -> RequestBuilder<B> {
        if self.timeout.is_some() {
            request = request.config().timeout_global(self.timeout).build();
        }
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {}", token.text())),
            None => request,
        }
    }

    /// Sends a `GET` for a path and query, and fails on an error response.
    pub(super) fn get(&self, target: &str) -> Result<ApiResponse, Failure> {
        check_response(self.get_any(target)?)
    }

    /// Like [`get`](Self::get), but also returns error responses.
    pub(super) fn get_any(&self, target: &str) -> Result<ApiResponse, Failure> {
        self.read_response(self.prepare(self.http.get(self.url(target)?)).call())
    }

    pub(super) fn post(&self, path: &str, body: &impl Serialize) -> Result<ApiResponse, Failure> {
        match self.post_any(path, body) {
            Ok(response) => check_response(response),
            Err(PostError::NotSent(failure)) => Err(failure),
            Err(PostError::MaybeSent(Failure { code, message })) => {
                Err(Failure::new(code, format!("{message}; the request may still take effect")))
            }
        }
    }

    /// Like [`post`](Self::post), but also returns error responses.
    pub(super) fn post_any(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<ApiResponse, PostError> {
        let bytes = serde_json::to_vec(body).expect("invariant: request types serialise");
        check_size("body", bytes.len(), BODY_BYTES_MAX).map_err(PostError::NotSent)?;
        let request = self.prepare(self.http.post(self.url(path).map_err(PostError::NotSent)?));
        match request.header("content-type", "application/json").send(&bytes) {
            Err(error) if is_before_sending(&error) => {
                Err(PostError::NotSent(self.unreachable(&error)))
            }
            result => self.read_response(result).map_err(PostError::MaybeSent),
        }
    }

    /// Sends a `POST` without a body, and fails on an error response.
    pub(super) fn post_empty(&self, path: &str) -> Result<ApiResponse, Failure> {
        let result = self.prepare(self.http.post(self.url(path)?)).send(&[][..]);
        check_response(self.read_response(result)?)
    }

    /// Sends a `GET` and returns the response body as a stream.
    pub(super) fn stream(&self, target: &str, headers: &[(&str, String)]) -> Result<Body, Failure> {
        let header_bytes: usize = headers.iter().map(|(_, value)| value.len()).sum();
        let mut request = self.prepare(self.http.get(self.url(target)?));
        check_size("head", target.len() + header_bytes + STANDARD_HEADERS_BYTES, HEAD_BYTES_MAX)?;
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let response = request.call().map_err(|error| self.unreachable(&error))?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        check_response(self.read_response(Ok(response))?)?;
        unreachable!("`check_response` rejects every error status")
    }

    fn url(&self, target: &str) -> Result<String, Failure> {
        check_size("URL", target.len(), URI_BYTES_MAX)?;
        Ok(format!("{}{target}", self.base))
    }

    fn read_response(
        &self,
        result: Result<Response<Body>, ureq::Error>,
    ) -> Result<ApiResponse, Failure> {
        let mut response = result.map_err(|error| self.unreachable(&error))?;
        let status = response.status().as_u16();
        let bytes = response
            .body_mut()
            .with_config()
            .limit(RESPONSE_BYTES_MAX)
            .read_to_vec()
            .map_err(|error| self.unreachable(&error))?;
        let document = serde_json::from_slice(&bytes).map_err(|_| {
            let message =
                format!("{} returned HTTP {status} without JSON; check --agent", self.base);
            Failure::new(AGENT, message)
        })?;
        Ok(ApiResponse { status, document })
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let problem = match error {
            ureq::Error::Timeout(_) => "request timed out (--timeout)".to_owned(),
            error => error.to_string(),
        };
        let has_port = self.base.parse::<Uri>().is_ok_and(|url| url.port().is_some());
        let hint = match error {
            _ if !has_port => "; --agent has no port, so 80 was used instead of 7980",
            ureq::Error::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
                "; run `weft agent` in your mesh (for Python workers, `weft agent $(python -m \
                 weft_mesh)`), or give an agent's address with --agent"
            }
            _ => "",
        };
        let message = format!("no response from the agent at {}: {problem}{hint}", self.base);
        Failure::new(UNREACHABLE, message)
    }
}

/// Returns whether an error can only occur before a connection exists.
fn is_before_sending(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::Io(error) => {
            matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::AddrNotAvailable)
        }
        ureq::Error::HostNotFound | ureq::Error::ConnectionFailed => true,
        _ => false,
    }
}

/// Reads the bearer token from the token file, or else from the environment.
fn token(args: &ClientArgs) -> Result<Option<BearerToken>, String> {
    let file = args.token_file.as_ref().filter(|path| !path.as_os_str().is_empty());
    if let Some(path) = file {
        let secret = read_secret(path).and_then(|secret| BearerToken::new(secret.text()));
        return secret
            .map(Some)
            .map_err(|problem| format!("{}: {problem}", secret_file_name(path)));
    }
    match std::env::var("WEFT_HTTP_TOKEN").map(|text| Secret::new(&text)) {
        Ok(secret) if !secret.text().trim().is_empty() => {
            let problem = |problem| format!("WEFT_HTTP_TOKEN: {problem}");
            BearerToken::new(secret.text()).map(Some).map_err(problem)
        }
        _ => Ok(None),
    }
}

fn base_config() -> ureq::config::ConfigBuilder<ureq::typestate::AgentScope> {
    let config = Agent::config_builder().user_agent(crate::http::COMMAND_USER_AGENT);
    // The agent is on this host or a nearby one, so web proxy settings do not apply.
    config.http_status_as_error(false).proxy(None).max_redirects(0)
}

/// Rejects a response that has an error status or an unsupported schema version.
pub(super) fn check_response(response: ApiResponse) -> Result<ApiResponse, Failure> {
    let ApiResponse { status, document } = &response;
    if !(200..300).contains(status) {
        let reason =
            response.read::<ErrorBody>().map_or_else(|_| document.to_string(), |e| e.error);
        let reason = printable(&reason);
        let hint = if *status == UNAUTHORIZED { "; pass --token-file" } else { "" };
        return Err(Failure::new(AGENT, format!("the agent returned {status}: {reason}{hint}")));
    }
    match document.get("schema").and_then(Value::as_u64) {
        Some(schema) if schema == u64::from(SCHEMA) => Ok(response),
        schema => {
            let found = schema.map_or_else(|| "none".to_owned(), |schema| schema.to_string());
            let message = format!(
                "the agent's response has schema {found}, but this client supports {SCHEMA}; \
                 use the same version of weft as the agent"
            );
            Err(Failure::new(AGENT, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_url_accepts_urls_hosts_and_ports() {
        assert_eq!(base_url("http://127.0.0.1:1/"), Ok("http://127.0.0.1:1".into()));
        assert_eq!(base_url("[::1]:7980"), Ok("http://[::1]:7980".into()));
        for short in ["7980", ":7980", "http://:7980/", " HTTP://127.0.0.1:7980\r"] {
            assert_eq!(base_url(short), Ok("http://127.0.0.1:7980".into()), "{short}");
        }
        assert_eq!(base_url("localhost"), Ok("http://localhost".into()));
        assert_eq!(base_url("[::1]"), Ok("http://[::1]".into()));
        assert_eq!(base_url("shop:80/admin/weft/"), Ok("http://shop:80/admin/weft".into()));
        assert_eq!(base_url("8080/weft"), Ok("http://127.0.0.1:8080/weft".into()));
        let long = "a".repeat(70_000);
        let bad_ports = ["a:", "a:x", "a:65536", "65536", "::1:7980", "a:1,b:2"];
        let others =
            ["", "http://", "https://127.0.0.1", "a/b?c", "/weft", "http://u@a", "a b", &long];
        for bad in bad_ports.into_iter().chain(others) {
            assert!(base_url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn error_status_and_unknown_schema_are_reported() {
        let check = |status, text| {
            let document = serde_json::from_str(text).expect("JSON");
            check_response(ApiResponse { status, document })
                .map(|_| ())
                .map_err(|f| (f.code, f.message))
        };
        assert_eq!(check(200, "{\"schema\":1}"), Ok(()));
        let (code, message) = check(200, "{\"schema\":2}").expect_err("unsupported schema");
        assert_eq!(code, AGENT);
        assert!(message.contains("schema 2, but this client supports 1"), "{message}");
        let (_, message) = check(503, "{\"error\":\"queue full\"}").expect_err("error status");
        assert_eq!(message, "the agent returned 503: queue full");
        let (_, message) = check(401, "{\"error\":\"no token\"}").expect_err("error status");
        assert_eq!(message, "the agent returned 401: no token; pass --token-file");
    }
}
