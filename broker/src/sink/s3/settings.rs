//! [`Settings`]: the bucket and credentials that an S3 URL names.

use std::env;

use rusty_s3::{Bucket, Credentials, UrlStyle};
use url::Url;

use crate::{BrokerError, ServerUrl, tls};

const FORM: &str = "write s3+tls://HOST[:PORT]/BUCKET?region=REGION";

/// A checked S3 URL.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) url: ServerUrl,
    pub(super) bucket: Bucket,
}

fn invalid(problem: &str, remedy: &str) -> BrokerError {
    BrokerError::misconfigured(format_args!("invalid URL: {problem}; {remedy}"))
}

impl Settings {
    /// Checks the URL, its files and the environment, without connecting.
    pub(super) fn new(url: ServerUrl) -> Result<Self, BrokerError> {
        if url.product() != "s3" || url.variants().next().is_some() || url.hosts().count() != 1 {
            return Err(invalid("it is not an S3 URL with one host", FORM));
        }
        url.check_options(&["insecure", "region"])?;
        let name = url.path().trim_end_matches('/');
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.chars().all(is_valid) {
            return Err(invalid("its path is not the name of a bucket", FORM));
        }
        // This also catches s3://BUCKET/KEY, which would send requests to the host BUCKET.
        if !url.uses_tls() && !url.is_local() && url.option("insecure") != Some("true") {
            let remedy = format!("{FORM}, or add insecure=true");
            return Err(invalid("s3:// would send signed requests without TLS", &remedy));
        }
        let (scheme, port) = if url.uses_tls() { ("https", 443) } else { ("http", 80) };
        let endpoint = Url::parse(&format!("{scheme}://{}", url.addresses(port).concat()));
        let endpoint = endpoint.map_err(|error| invalid(&error.to_string(), FORM))?;
        let bucket = Bucket::new(endpoint, UrlStyle::Path, name.to_owned(), region(&url)?)
            .map_err(|error| invalid(&error.to_string(), FORM))?;
        tls::client_config(&url)?;
        let settings = Self { url, bucket };
        settings.credentials()?;
        Ok(settings)
    }

    /// Reads the credentials from the URL and its `password_file`, or else from the environment.
    pub(super) fn credentials(&self) -> Result<Credentials, BrokerError> {
        match (self.url.user(), self.url.password()?) {
            (Some(key), Some(secret)) => Ok(Credentials::new(key, secret)),
            (None, None) => Credentials::from_env().ok_or_else(|| {
                BrokerError::misconfigured(
                    "S3 credentials are missing; write s3+tls://ACCESS_KEY:SECRET_KEY@HOST/BUCKET, \
                     or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                )
            }),
            _ => Err(invalid(
                "S3 needs both an access key and a secret key",
                "write s3+tls://ACCESS_KEY:SECRET_KEY@HOST/BUCKET, or give the access key and \
                 `password_file`",
            )),
        }
    }
}

fn region(url: &ServerUrl) -> Result<String, BrokerError> {
    let variables = ["AWS_REGION", "AWS_DEFAULT_REGION"].map(|name| env::var(name).ok());
    let mut regions = [url.option("region").map(str::to_owned)].into_iter().chain(variables);
    let region = regions.find_map(|region| region.filter(|region| !region.trim().is_empty()));
    region.map(|region| region.trim().to_owned()).ok_or_else(|| {
        BrokerError::misconfigured(
            "the S3 region is missing; add ?region=REGION to the URL, or set AWS_REGION",
        )
    })
}
