//! [`Client`]: signs and sends the three S3 requests that the sink needs.

use std::time::Duration;

use rusty_s3::actions::{
    DeleteObjectsResponse, ErrorObject, ListObjectsV2, ListObjectsV2Response, ObjectIdentifier,
};
use rusty_s3::{Bucket, Credentials, S3Action as _};
use ureq::http::Response;
use ureq::{Agent, Body};

use super::settings::Settings;
use crate::BrokerError;
use crate::sink::http_client::{agent, classify};

/// The lifetime of a signature. It equals the clock skew that S3 tolerates.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// A listing of 1,000 names of 1,024 bytes, all percent-encoded, has about 3.5 MB.
const RESPONSE_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Maximum length of an error code in a message.
const CODE_CHARS_MAX: usize = 64;

/// A connection to a bucket.
///
/// Signed URLs and the bodies of errors contain credentials, so errors quote only S3's error code.
pub(super) struct Client {
    agent: Agent,
    bucket: Bucket,
    credentials: Credentials,
}

/// The body of a successful response, or the error code of another.
type Reply = Result<String, String>;

impl Client {
    pub(super) fn new(settings: &Settings) -> Result<Self, BrokerError> {
        let (agent, credentials) = (agent(&settings.url, 1)?, settings.credentials()?);
        Ok(Self { agent, bucket: settings.bucket.clone(), credentials })
    }

    /// Deletes up to 1,000 objects, and returns the failures of single ones.
    pub(super) async fn delete_objects(
        &self,
        names: impl Iterator<Item = &str>,
    ) -> Result<Vec<ErrorObject>, BrokerError> {
        let objects: Vec<_> = names.map(|name| ObjectIdentifier::new(name.to_owned())).collect();
        let mut action = self.bucket.delete_objects(Some(&self.credentials), objects.iter());
        action.set_quiet(true);
        let (body, md5) = action.clone().body_with_md5().map_err(BrokerError::unavailable)?;
        // Without this, the signature would also be valid for another list of objects.
        action.headers_mut().insert("content-md5", md5.clone());
        let request = self.agent.post(action.sign(SIGNATURE_LIFETIME).as_str());
        let request = request.header("content-md5", md5).content_type("application/xml");
        let body = send(move || request.send(body)).await?.map_err(|code| explain_code(&code))?;
        Ok(DeleteObjectsResponse::parse(&body).map_err(|_| explain_body(&body))?.errors)
    }

    /// Deletes one object, and returns the error code if that failed. `name` must have no `.` or
    /// `..` segment and must not be empty, or the URL would name something else.
    pub(super) async fn delete_object(&self, name: &str) -> Result<Option<String>, BrokerError> {
        let url = self.bucket.delete_object(Some(&self.credentials), name).sign(SIGNATURE_LIFETIME);
        let request = self.agent.delete(url.as_str());
        Ok(send(move || request.call()).await?.err())
    }

    /// Returns one page of the objects whose names start with `prefix`.
    pub(super) async fn list_objects(
        &self,
        prefix: &str,
        continuation_token: Option<&str>,
    ) -> Result<ListObjectsV2Response, BrokerError> {
        let mut action = self.bucket.list_objects_v2(Some(&self.credentials));
        action.with_prefix(prefix);
        if let Some(token) = continuation_token {
            action.with_continuation_token(token);
        }
        let request = self.agent.get(action.sign(SIGNATURE_LIFETIME).as_str());
        let body = send(move || request.call()).await?.map_err(|code| explain_code(&code))?;
        ListObjectsV2::parse_response(&body).map_err(|_| explain_body(&body))
    }
}

/// Runs a blocking request on another thread. The agent limits its duration.
async fn send(
    request: impl FnOnce() -> Result<Response<Body>, ureq::Error> + Send + 'static,
) -> Result<Reply, BrokerError> {
    let exchange = tokio::task::spawn_blocking(|| {
        let (head, body) = request()?.into_parts();
        let body = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
    });
    let result = exchange.await.map_err(BrokerError::unavailable)?;
    let (status, body) = result.map_err(|error| classify(&error))?;
    if status.is_success() {
        return Ok(Ok(body));
    }
    Ok(Err(error_code(&body).map_or_else(|| format!("HTTP {}", status.as_u16()), str::to_owned)))
}

fn error_code(body: &str) -> Option<&str> {
    Some(body.split_once("<Code>")?.1.split_once("</Code>")?.0)
}

/// Explains a response with a successful status and an unexpected body, which can be an error.
fn explain_body(body: &str) -> BrokerError {
    error_code(body).map_or_else(
        || BrokerError::misconfigured("the response is not from S3; check the host and the port"),
        explain_code,
    )
}

/// Converts an S3 error code, or `HTTP` and a status, into an error with a remedy.
pub(super) fn explain_code(code: &str) -> BrokerError {
    let shown: String = code.escape_debug().take(CODE_CHARS_MAX).collect();
    let problem = format!("S3 responded with {shown}");
    let remedy = match code {
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => "check the access key and the secret key",
        "ExpiredToken" | "InvalidToken" => "renew AWS_SESSION_TOKEN, and restart this peer",
        "AccessDenied" | "AllAccessDisabled" | "HTTP 401" | "HTTP 403" => {
            "check the credentials and the clock, and allow s3:DeleteObject and s3:ListBucket"
        }
        "RequestTimeTooSkewed" => "correct this machine's clock",
        "NoSuchBucket" | "InvalidBucketName" | "HTTP 404" => {
            "create the bucket, or correct its name in the URL's path"
        }
        "AuthorizationQueryParametersError" | "PermanentRedirect" | "HTTP 301" => {
            "use the host and the `region` of the bucket"
        }
        "HTTP 400" => "check the port, and whether the server needs s3+tls://",
        _ => return BrokerError::unavailable(problem),
    };
    BrokerError::misconfigured(format_args!("{problem}; {remedy}"))
}
