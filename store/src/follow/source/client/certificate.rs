//! Reads X.509 certificates (RFC 5280), for what libpq accepts and rustls does not.
//!
//! The commands in PostgreSQL's manual make certificates that have version 1 or are marked as a CA,
//! and that name the host only in the common name.

use std::iter;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use rustls::pki_types::{SignatureVerificationAlgorithm, TrustAnchor};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

// DER tags.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
// Object identifiers, and prefixes of those of signature algorithms.
const COMMON_NAME: &[u8] = b"\x55\x04\x03";
const ALTERNATIVE_NAMES: &[u8] = b"\x55\x1d\x11";
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01";
const ECDSA: &[u8] = b"\x2a\x86\x48\xce\x3d\x04";

pub(super) type Algorithms<'a> = &'a [&'a dyn SignatureVerificationAlgorithm];

pub(super) struct Certificate<'a> {
    der: &'a [u8],
    signed: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
    issuer: &'a [u8],
    subject: &'a [u8],
    /// In seconds since 1970.
    pub(super) validity: RangeInclusive<i64>,
    pub(super) key: Element<'a>,
    pub(super) extensions: Option<&'a [u8]>,
}

#[derive(Clone, Copy)]
pub(super) struct Element<'a> {
    tag: u8,
    pub(super) content: &'a [u8],
    /// With the tag and length.
    pub(super) whole: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let [signed, algorithm, signature] = first(elements(elements(der).next()?.content))?;
        let mut fields = elements(signed.content).skip_while(|it| it.tag == VERSION);
        let [_serial, _algorithm, issuer, validity, subject, key] = first(&mut fields)?;
        let [start, end] = first(elements(validity.content))?;
        Some(Self {
            der,
            signed: signed.whole,
            algorithm: algorithm.content,
            signature: signature.content.strip_prefix(&[0])?,
            issuer: issuer.content,
            subject: subject.content,
            validity: seconds(start.content)?..=seconds(end.content)?,
            key,
            extensions: fields.find(|it| it.tag == EXTENSIONS).map(|it| it.content),
        })
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Whether `root` has signed the certificate, and may do so for any name.
    pub(super) fn is_issued_by(&self, root: &TrustAnchor<'_>, all: Algorithms<'_>) -> bool {
        let fitting = all.iter().filter(|it| *it.signature_alg_id() == *self.algorithm);
        let (fitting, key) = (Vec::from_iter(fitting.copied()), &root.subject_public_key_info);
        *root.subject == *self.issuer
            && root.name_constraints.is_none()
            && is_signed(key, &fitting, self.signed, self.signature)
    }

    /// As in libpq, the common name counts unless there is an alternative name of the host's kind.
    pub(super) fn has_common_name(&self, host: &str) -> bool {
        let kind = if host.parse::<IpAddr>().is_ok() { IP_ADDRESS } else { DNS_NAME };
        let names = find(children(self.extensions.unwrap_or_default()), ALTERNATIVE_NAMES);
        let name = find(children(self.subject), COMMON_NAME).unwrap_or_default();
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let mut patterns =
            wildcard.as_deref().filter(|_| kind == DNS_NAME).into_iter().chain([host]);
        children(names.unwrap_or_default()).all(|it| it.tag != kind)
            && patterns.any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
    }

    /// Returns the data of `tls-server-end-point` (RFC 5929), unless the hash function is unknown.
    pub(super) fn binding(&self) -> Option<Vec<u8>> {
        let id = elements(self.algorithm).next()?.content;
        match (id.strip_prefix(RSA), id.strip_prefix(ECDSA)) {
            // SHA-256 also replaces MD5 and SHA-1.
            (Some([4 | 5 | 11]), _) | (_, Some([1] | [3, 2])) => {
                Some(Sha256::digest(self.der).to_vec())
            }
            (Some([12]), _) | (_, Some([3, 3])) => Some(Sha384::digest(self.der).to_vec()),
            (Some([13]), _) | (_, Some([3, 4])) => Some(Sha512::digest(self.der).to_vec()),
            _ => None,
        }
    }
}

/// `key` is the content of a `SubjectPublicKeyInfo`.
pub(super) fn is_signed(key: &[u8], any: Algorithms<'_>, message: &[u8], signature: &[u8]) -> bool {
    let Some([kind, Element { content: [0, bits @ ..], .. }]) = first(elements(key)) else {
        return false;
    };
    let mut fitting = any.iter().filter(|it| *it.public_key_alg_id() == *kind.content);
    fitting.any(|it| it.verify_signature(bits, message, signature).is_ok())
}

/// Iterates over consecutive DER elements, up to the first that is malformed.
fn elements(mut rest: &[u8]) -> impl Iterator<Item = Element<'_>> {
    iter::from_fn(move || {
        let (&[tag, size], mut after) = rest.split_first_chunk()?;
        let length = match usize::from(size) {
            short @ ..=0x7f => short,
            long @ 0x81..=0x83 => after
                .split_off(..long - 0x80)?
                .iter()
                .fold(0, |sum, &it| (sum << 8) | usize::from(it)),
            _ => return None,
        };
        let content = after.split_off(..length)?;
        Some(Element { tag, content, whole: rest.split_off(..rest.len() - after.len())? })
    })
}

fn children(der: &[u8]) -> impl Iterator<Item = Element<'_>> {
    elements(der).flat_map(|it| elements(it.content))
}

fn first<'a, const N: usize>(all: impl Iterator<Item = Element<'a>>) -> Option<[Element<'a>; N]> {
    Vec::from_iter(all.take(N)).try_into().ok()
}

/// Returns the value of the first attribute or extension that has the identifier `id`.
fn find<'a>(mut all: impl Iterator<Item = Element<'a>>, id: &[u8]) -> Option<&'a [u8]> {
    let found = all.find(|it| elements(it.content).next().is_some_and(|it| it.content == id))?;
    Some(elements(found.content).last()?.content)
}

/// Converts `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ` to seconds since 1970.
fn seconds(time: &[u8]) -> Option<i64> {
    let digits = time.strip_suffix(b"Z").filter(|it| matches!(it.len(), 12 | 14))?;
    let pairs = digits.chunks(2).map(|it| str::from_utf8(it).ok()?.parse::<u8>().ok());
    let pairs: Vec<i64> = pairs.map(|it| it.map(i64::from)).collect::<Option<_>>()?;
    let (year, &[month, day, hour, minute, second]) = match pairs.split_last_chunk()? {
        ([century, year], rest) => (century * 100 + year, rest),
        (year, rest) => (1950 + (year.first()? + 50) % 100, rest),
    };
    // A year that starts in March has its leap day at the end.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    Some((((days - 719_469) * 24 + hour) * 60 + minute) * 60 + second)
}
