//! URL templates of the HTTP sink, in which a key cannot change the host or leave its directory.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ureq::http::Uri;

use crate::{BrokerError, ServerUrl};

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// What `{+key}` always escapes besides the bytes beyond ASCII.
const IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');
const IN_PATH: &AsciiSet = &IN_QUERY.add(b'`').add(b'\\');
const IN_STANDARD_QUERY: &AsciiSet = &IN_QUERY.add(b'\'');
const IN_STANDARD_PATH: &AsciiSet = &IN_PATH.add(b'{').add(b'}').add(b'^');
/// What Chromium, the URL Standard and plain clients escape in a path and in a query. A cache that
/// compares raw URLs has an entry for each.
const SPELLINGS: [[&AsciiSet; 2]; 3] = [
    [&IN_STANDARD_PATH.add(b'|'), IN_STANDARD_QUERY],
    [IN_STANDARD_PATH, IN_STANDARD_QUERY],
    [IN_PATH, IN_QUERY],
];
/// Common servers reject or drop request lines beyond 8 KiB.
const URL_BYTES_MAX: usize = 8_000;
/// Query parameters that configure the client and are not sent.
const OPTIONS: [&str; 4] = ["ca_file", "cert_file", "key_file", "password_file"];

/// A URL with one placeholder. It has no `Debug`, because its path and query can hold secrets.
#[derive(Clone)]
pub(super) struct Template {
    /// The scheme, the host and the options.
    pub(super) server: ServerUrl,
    /// The path and query, with the placeholder.
    target: String,
    before: String,
    after: String,
    /// Whether the placeholder has a `+`, so that a key is a path with an optional query.
    is_path: bool,
}

fn invalid(problem: &str) -> BrokerError {
    BrokerError::misconfigured(format_args!("invalid URL: {problem}"))
}

impl Template {
    pub(super) fn parse(text: &str, placeholder: &str) -> Result<Self, BrokerError> {
        let parts = text.trim_start_matches('\u{feff}').trim().split_once("://");
        let parts = parts.map(|(scheme, rest)| (scheme.to_ascii_lowercase(), rest));
        let Some((scheme, rest)) =
            parts.filter(|(scheme, _)| scheme == "http" || scheme == "https")
        else {
            return Err(invalid("the scheme is not HTTP; use http:// or https://"));
        };
        let (host, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let is_option = |pair: &&str| pair.split_once('=').is_some_and(|p| OPTIONS.contains(&p.0));
        let (options, query): (Vec<_>, Vec<_>) = query.split('&').partition(is_option);
        if host.contains('@') || options.iter().any(|pair| pair.starts_with("password_file")) {
            return Err(invalid("it has credentials; set an Authorization header instead"));
        }
        if scheme == "http" && !options.is_empty() {
            return Err(invalid("certificates need TLS; use https://"));
        }
        let query = query.join("&");
        let (path, mark) =
            (if path.is_empty() { "/" } else { path }, if query.is_empty() { "" } else { "?" });
        let target = format!("{path}{mark}{query}");
        let as_path = placeholder.replace('{', "{+");
        let is_path = target.contains(&as_path);
        if is_path && !query.is_empty() {
            return Err(invalid(&format!(
                "{as_path} could change the query; use {placeholder}, or put the parameters in headers"
            )));
        }
        let placeholder = if is_path { &as_path } else { placeholder };
        let Some((before, after)) = target.split_once(placeholder) else {
            return Err(invalid(&format!("it lacks {placeholder}; put that in the path or query")));
        };
        let options = options.join("&").replace('@', "%40");
        let server: ServerUrl = format!("{scheme}://{host}?{options}").parse()?;
        let (before, after) = (format!("{scheme}://{host}{before}"), after.to_owned());
        let sample = format!("{before}x{after}");
        // A key must not complete an escape that the template begins.
        let has_open_escape = before.bytes().rev().take(2).any(|byte| byte == b'%');
        let template = Self { server, target, before, after, is_path };
        if template.server.hosts().count() > 1 {
            return Err(invalid("it has several hosts; use one sink for each"));
        }
        if sample.contains(['{', '}', '#'])
            || !sample.is_ascii()
            || has_open_escape
            || template.expand(b"x").is_err()
        {
            return Err(invalid(&format!(
                "the path or query is malformed; use {placeholder} once, and percent-encode \
                 spaces, braces, `#` and non-ASCII characters"
            )));
        }
        Ok(template)
    }

    /// Returns a digest of the path, the query and a `Host` header, which candidates compare.
    ///
    /// It is FNV-1a, folded to 16 bits so that it cannot identify a secret. It must not change.
    pub(super) fn digest(&self, host: &[u8]) -> u16 {
        let bytes = self.target.bytes().chain(host.to_ascii_lowercase());
        let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let hash = bytes.fold(0x811c_9dc5, step).to_be_bytes();
        u16::from_be_bytes([hash[0] ^ hash[2], hash[1] ^ hash[3]])
    }

    /// Returns the URLs for `key`, or the reason why there is no safe one.
    pub(super) fn expand(&self, key: &[u8]) -> Result<Vec<Uri>, &'static str> {
        if key.is_empty() {
            return Err("an empty key would address the whole collection");
        }
        if !self.is_path {
            return Ok(vec![self.url(&percent_encode(key, ESCAPED).to_string())?]);
        }
        let key = key.strip_prefix(b"/").filter(|_| self.before.ends_with('/')).unwrap_or(key);
        let (path, query) =
            key.split_at(key.iter().position(|it| *it == b'?').unwrap_or(key.len()));
        let mut spellings = Vec::from(SPELLINGS.map(|[in_path, in_query]| {
            String::from_iter(percent_encode(path, in_path).chain(percent_encode(query, in_query)))
        }));
        spellings.dedup();
        spellings.iter().map(|key| self.url(key)).collect()
    }

    /// Puts an encoded key in place of the placeholder.
    fn url(&self, key: &str) -> Result<Uri, &'static str> {
        let Self { before, after, .. } = self;
        if !before.contains('?') {
            let head = before.rsplit('/').next().unwrap_or_default();
            let tail = after.split(['/', '?']).next().unwrap_or_default();
            let segment = format!("{head}{key}{tail}");
            // Only a key that is a path can be empty here. It then names the directory's own page.
            let segment = segment.split('?').next().unwrap_or_default();
            if !segment.is_empty() && leaves_segment(segment) {
                return Err("the key would address another path");
            }
        }
        let url = format!("{before}{key}{after}");
        if url.len() > URL_BYTES_MAX {
            return Err("the URL would be longer than 8,000 bytes");
        }
        url.parse().map_err(|_| "the URL would be invalid")
    }
}

/// Returns `true` if a server could resolve a path segment to its own directory or one above.
///
/// Escaping does not prevent that: `%2E` equals `.`, nginx decodes `%2F` before it resolves dots,
/// and other servers take `\` as a separator or ignore everything after `;`.
fn leaves_segment(segment: &str) -> bool {
    let decoded = percent_decode_str(segment).decode_utf8_lossy();
    let parts = decoded.split(['/', '\\']).map(|part| part.split(';').next().unwrap_or_default());
    parts.clone().all(str::is_empty) || parts.into_iter().any(|part| part == "." || part == "..")
}
