//! [`S3Sink`]: deletes invalidated keys from an S3 bucket.

mod client;
mod settings;

use std::fmt;

use self::client::{Client, explain_code};
use self::settings::Settings;
use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::{BrokerError, ServerUrl};

/// S3's limit for one `DeleteObjects` request.
const REQUEST_KEYS_MAX: usize = 1_000;
/// S3's limit for the name of an object.
const KEY_BYTES_MAX: usize = 1_024;
/// The codes with which S3 and MinIO reject a name. Other errors may end, or affect every key.
const INVALID_KEY_CODES: [&str; 2] = ["KeyTooLongError", "XMinioInvalidObjectName"];

/// A sink that deletes objects from an S3 bucket.
///
/// The URL is `s3+tls://[ACCESS_KEY:SECRET_KEY@]HOST[:PORT]/BUCKET`. Requests use path-style
/// addressing. These options apply in addition to those of every [`ServerUrl`]:
///
/// | Option | Meaning |
/// | --- | --- |
/// | `region` | The bucket's region. The default is `AWS_REGION` or `AWS_DEFAULT_REGION`. |
/// | `insecure` | `true` allows `s3://`, which is plain HTTP, to a host other than loopback. |
///
/// If the URL has no credentials, they come from `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
/// `AWS_SESSION_TOKEN`. The sink reads no profiles, and contacts no metadata service.
///
/// A key is refused if it is not UTF-8, has more than 1,024 bytes, or has `.` or `..` as a path
/// segment, which some servers resolve to another object. Deleting a prefix lists its objects.
///
/// A key of only slashes is refused too. Keys are deleted up to 1,000 at a time, or singly if XML
/// cannot carry them. A key that fails is set aside, even after `AccessDenied`. In a versioned
/// bucket, a deletion adds a delete marker.
///
/// # Examples
///
/// ```
/// use weft_broker::sink::S3Sink;
///
/// let url = "s3+tls://ACCESS_KEY:SECRET_KEY@objects.internal/pages?region=eu-west-1";
/// let sink = S3Sink::new(url.parse()?, "products/")?;
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
pub struct S3Sink {
    settings: Settings,
    prefix: String,
    client: Option<Client>,
}

impl S3Sink {
    /// Creates a sink that puts `prefix` before every key, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for S3, a file that it names cannot be used, the
    /// region or the credentials are missing, or no object's name can start with the prefix.
    pub fn new(url: ServerUrl, prefix: impl Into<String>) -> Result<Self, BrokerError> {
        let prefix = prefix.into();
        if let Err(reason) = check_prefix(&prefix) {
            return Err(BrokerError::misconfigured(format_args!("{reason}; change the prefix")));
        }
        Ok(Self { settings: Settings::new(url)?, prefix, client: None })
    }
}

impl Sink for S3Sink {
    fn info(&self) -> SinkInfo {
        let info = SinkInfo::new(&self.settings.url, Accepts::KeysAndPrefixes);
        info.prefix(&self.prefix).batch_items_max(REQUEST_KEYS_MAX)
    }

    fn duplicate(&self) -> Option<DynSink> {
        let (settings, prefix) = (self.settings.clone(), self.prefix.clone());
        Some(DynSink::new(Self { settings, prefix, client: None }))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        // After an error, a new client reads the credentials and certificates again.
        let client = self.client.take().map_or_else(|| Client::new(&self.settings), Ok)?;
        match batch {
            Batch::Keys(keys) => delete_keys(&client, keys, receipt).await?,
            Batch::Prefix(prefix) => delete_prefix(&client, prefix, receipt).await?,
            Batch::Events(_) | Batch::Prefixes(_) => return Err(batch.unsupported()),
        }
        self.client = Some(client);
        Ok(())
    }
}

impl fmt::Debug for S3Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3Sink").field(&self.settings.url).field(&self.prefix).finish()
    }
}

/// Returns `key` as the name of an object, or the reason why deleting it is impossible or unsafe.
fn object_name(key: &[u8]) -> Result<&str, &'static str> {
    let name = str::from_utf8(key).map_err(|_| "an S3 key must be UTF-8")?;
    if name.len() > KEY_BYTES_MAX {
        return Err("an S3 key has at most 1,024 bytes");
    }
    // Servers that store objects as files treat both slashes as separators, and ignore extra ones.
    let segments = || name.split(['/', '\\']);
    if segments().all(str::is_empty) {
        return Err("an S3 key that is empty or has only slashes could name the bucket itself");
    }
    if segments().any(|segment| matches!(segment, "." | "..")) {
        return Err("an S3 key with `.` or `..` as a path segment could name another object");
    }
    Ok(name)
}

/// Checks that a longer name than `prefix` can be valid.
fn check_prefix(prefix: &str) -> Result<(), &'static str> {
    object_name(format!("{prefix}k").as_bytes()).map(drop)
}

/// XML 1.0 cannot represent most control characters, and parsers may normalise or trim whitespace.
fn is_safe_in_xml(name: &str) -> bool {
    name.trim() == name
        && !name.contains(|c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'))
}

async fn delete_keys(
    client: &Client,
    keys: &[Vec<u8>],
    receipt: &mut Receipt,
) -> Result<(), BrokerError> {
    let (mut batched, mut single) = (Vec::new(), Vec::new());
    for (index, key) in keys.iter().enumerate() {
        match object_name(key) {
            Ok(name) if is_safe_in_xml(name) => batched.push((index, name)),
            Ok(name) => single.push((index, name)),
            Err(reason) => receipt.refuse(index, reason),
        }
    }
    let mut outcome = Ok(());
    for objects in batched.chunks(REQUEST_KEYS_MAX) {
        let failures = client.delete_objects(objects.iter().map(|(_, name)| *name)).await?;
        // A failure that names none of the keys could belong to any of them.
        let is_known = |key: &str| objects.iter().any(|(_, name)| *name == key);
        if let Some(failure) = failures.iter().find(|failure| !is_known(&failure.key)) {
            return Err(explain_code(&failure.code));
        }
        for &(index, name) in objects {
            let failure = failures.iter().find(|failure| failure.key == name);
            let code = failure.map(|failure| failure.code.as_str());
            let recorded = record(receipt, index, code);
            outcome = outcome.and(recorded);
        }
    }
    for (index, name) in single {
        let code = client.delete_object(name).await?;
        let recorded = record(receipt, index, code.as_deref());
        outcome = outcome.and(recorded);
    }
    outcome
}

/// Records the outcome of one deletion, given its error code. An error leaves the item for a retry.
fn record(receipt: &mut Receipt, index: usize, code: Option<&str>) -> Result<(), BrokerError> {
    match code {
        None | Some("NoSuchKey") => receipt.accept(index),
        Some(code) if INVALID_KEY_CODES.contains(&code) => {
            receipt.refuse(index, format_args!("S3 rejected the key with {code}"));
        }
        Some(code) => {
            receipt.fail(index, explain_code(code));
            return Err(explain_code(code));
        }
    }
    Ok(())
}

async fn delete_prefix(
    client: &Client,
    prefix: &[u8],
    receipt: &mut Receipt,
) -> Result<(), BrokerError> {
    // A prefix may end within a character. The listing then covers more than the prefix.
    let text = prefix.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let is_malformed = str::from_utf8(prefix).is_err_and(|error| error.error_len().is_some());
    if is_malformed || prefix.len() > KEY_BYTES_MAX {
        // No object has such a name.
        return Ok(());
    }
    if text.len() < KEY_BYTES_MAX
        && let Err(reason) = check_prefix(text)
    {
        receipt.refuse(0, reason);
        return Ok(());
    }
    let (mut token, mut refusal, mut outcome) = (None, None, Ok(()));
    loop {
        let page = client.list_objects(text, token.as_deref()).await?;
        let keys = page.contents.into_iter().map(|object| object.key.into_bytes());
        let keys: Vec<_> = keys.filter(|key| key.starts_with(prefix)).collect();
        let mut page_receipt = Receipt::default();
        // An object that fails must not shield those on later pages.
        outcome = outcome.and(delete_keys(client, &keys, &mut page_receipt).await);
        refusal = refusal.or_else(|| Some(page_receipt.refused().next()?.1.to_owned()));
        match page.next_continuation_token {
            None => break,
            next if next == token => {
                return Err(BrokerError::unavailable(
                    "S3 returned the same page of a listing twice",
                ));
            }
            next => token = next,
        }
    }
    outcome?;
    if let Some(reason) = refusal {
        receipt.refuse(0, format_args!("some objects under the prefix remain: {reason}"));
    }
    Ok(())
}
