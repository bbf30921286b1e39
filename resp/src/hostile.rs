//! Fuzz targets for requests, glob patterns, stored collections, RDB payloads and the users file.
//!
//! Not part of the public API. [`weft::hostile`] describes the properties that every target has.

use weft::hostile::Target;

use crate::acl::Users;
use crate::protocol::{
    Parser, ProtocolError, Reply, format_f64, glob_matches, parse_f64, parse_i64,
};

/// The fuzz targets of this crate.
pub const TARGETS: &[Target] = &[
    Target { name: "resp", make: || Box::new(requests) },
    Target { name: "resp-glob", make: || Box::new(glob) },
    Target { name: "resp-packed", make: || Box::new(crate::keyspace::fuzz_packed) },
    Target { name: "resp-rdb", make: || Box::new(crate::rdb::fuzz) },
    Target { name: "resp-stream", make: || Box::new(crate::keyspace::fuzz_stream) },
    Target { name: "resp-users", make: || Box::new(users_file) },
];

/// Small enough for the fuzzer's inputs to exceed it.
const REQUEST_BYTES_MAX: usize = 1_024;

/// The outcome of parsing a connection's input.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Parsed {
    pub(crate) requests: Vec<Vec<Vec<u8>>>,
    /// The total length of those requests.
    pub(crate) consumed: usize,
    pub(crate) error: Option<ProtocolError>,
}

/// Parses input that arrives in `reads`, as a connection does.
pub(crate) fn parse_reads<'a>(
    reads: impl IntoIterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> Parsed {
    let (mut parser, mut buffer, mut parsed) = (Parser::default(), Vec::new(), Parsed::default());
    for read in reads {
        buffer.extend_from_slice(read);
        loop {
            match parser.parse(&mut buffer[parsed.consumed..], bytes_max) {
                Ok(Some((len, args))) => {
                    assert!((1..=bytes_max).contains(&len), "a request has {len} bytes");
                    parsed.requests.push(args.iter().map(|arg| arg.to_vec()).collect());
                    parsed.consumed += len;
                }
                Ok(None) => break,
                Err(error) => return Parsed { error: Some(error), ..parsed },
            }
        }
    }
    parsed
}

/// Parses a connection's input. The outcome must not depend on how the input is split into reads.
pub(crate) fn requests(bytes: &[u8]) {
    /// The part of a length that can be buffered before the length is checked.
    const HEADER_BYTES_MAX: usize = 24;
    let parsed = parse_reads([bytes], REQUEST_BYTES_MAX);
    for read_len in [1, 7] {
        assert_eq!(parse_reads(bytes.chunks(read_len), REQUEST_BYTES_MAX), parsed);
    }
    match parsed.error {
        Some(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
        None => assert!(bytes.len() - parsed.consumed <= REQUEST_BYTES_MAX + HEADER_BYTES_MAX),
    }
    for args in parsed.requests {
        let mut encoded = Reply::default();
        encoded.bulks(args.iter());
        args.iter().for_each(|arg| number(arg));
        assert_eq!(parse_reads([&encoded.bytes[..]], usize::MAX).requests, [args]);
    }
}

fn number(text: &[u8]) {
    if let Some(integer) = parse_i64(text) {
        assert_eq!(integer.to_string().as_bytes(), text, "only canonical integers should parse");
    }
    if let Some(float) = parse_f64(text) {
        assert_eq!(parse_f64(format_f64(float).as_bytes()), Some(float));
    }
}

/// Matches the first line, as a pattern, against the rest.
fn glob(bytes: &[u8]) {
    let newline = bytes.iter().position(|&byte| byte == b'\n').unwrap_or(bytes.len());
    let (pattern, text) = (&bytes[..newline], bytes.get(newline + 1..).unwrap_or_default());
    if glob_matches(pattern, text) {
        assert!(glob_matches(&[b"*", pattern].concat(), &[b"prefix", text].concat()));
    }
    let escaped: Vec<u8> = text.iter().flat_map(|&byte| [b'\\', byte]).collect();
    assert!(glob_matches(&escaped, text), "an escaped text should match itself");
}

/// Parses a users file. An error must be one short line, so that it cannot echo the file.
fn users_file(bytes: &[u8]) {
    const ERROR_BYTES_MAX: usize = 200;
    match Users::parse(&String::from_utf8_lossy(bytes)) {
        Ok(users) if users.requires_password() => {
            assert!(users.anonymous().is_none());
            // No rule can spell a password that contains a space.
            assert!(
                users.names().all(|name| users.authenticate(name.as_bytes(), b"a guess").is_none())
            );
        }
        Ok(_) => {}
        Err(error) => {
            let error = error.to_string();
            assert!(!error.contains('\n') && error.len() <= ERROR_BYTES_MAX, "{error}");
        }
    }
}
