//! Tests of the codec, with the `redis-protocol` crate as an independent implementation.

use proptest::collection::vec;
use proptest::prelude::*;
use redis_protocol::resp2::types::{OwnedFrame, Resp2Frame};
use redis_protocol::{resp2, resp3};

use super::*;
use crate::hostile::{self, Parsed, parse_reads};

const BYTES_MAX: usize = 1 << 25;

fn parse(input: &[u8]) -> Parsed {
    parse_reads([input], BYTES_MAX)
}

fn frame(args: &[Vec<u8>]) -> OwnedFrame {
    OwnedFrame::Array(args.iter().cloned().map(OwnedFrame::BulkString).collect())
}

fn encode(args: &[Vec<u8>]) -> Vec<u8> {
    let frame = frame(args);
    let mut bytes = vec![0; frame.encode_len(false)];
    let len = resp2::encode::encode(&mut bytes, &frame, false).expect("the buffer fits the frame");
    bytes.truncate(len);
    bytes
}

/// Short strings that are either arbitrary or made of the bytes that matter to the parser.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let syntax = prop::sample::select(&b"*$\r\n-012 \"'\\xa"[..]);
    prop_oneof![vec(any::<u8>(), 0..14), vec(syntax, 0..14)]
}

/// The definition of a pattern without classes or escapes, which takes exponential time.
fn glob_by_definition(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern, text) {
        ([b'*', rest @ ..], _) => {
            (0..=text.len()).any(|skip| glob_by_definition(rest, &text[skip..]))
        }
        ([token, rest @ ..], [byte, later @ ..]) => {
            (*token == b'?' || token == byte) && glob_by_definition(rest, later)
        }
        _ => pattern.is_empty() && text.is_empty(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn parser_reads_pipelines_split_at_every_point(requests in vec(vec(bytes(), 0..11), 1..3)) {
        let input: Vec<u8> = requests.iter().flat_map(|args| encode(args)).collect();
        let expected = Parsed { requests, consumed: input.len(), error: None };
        for at in 0..=input.len() {
            prop_assert_eq!(&parse_reads([&input[..at], &input[at..]], BYTES_MAX), &expected);
        }
        prop_assert_eq!(parse_reads(input.chunks(1), BYTES_MAX), expected);
    }

    #[test]
    fn parser_accepts_damaged_arrays_only_as_the_oracle_reads_them(
        args in vec(bytes(), 1..4),
        byte in prop::sample::select(&b"*$\r\n-+0129 :"[..]),
    ) {
        let intact = encode(&args);
        for at in 1..intact.len() {
            let mut input = intact.clone();
            input[at] = byte;
            hostile::requests(&input);
            if let Some(args) = parse(&input).requests.first() {
                let (expected, _) = resp2::decode::decode(&input).unwrap().unwrap();
                prop_assert_eq!(frame(args), expected);
            }
        }
    }

    #[test]
    fn parser_outcome_is_independent_of_read_sizes(parts in vec(bytes(), 0..8)) {
        hostile::requests(&parts.join(&b"\r\n"[..]));
    }

    #[test]
    fn inline_quoting_carries_any_bytes(args in vec(bytes(), 0..11)) {
        let words: Vec<_> = args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii())).collect();
        prop_assert_eq!(parse(format!("{}\r\n", words.join(" ")).as_bytes()).requests, [args]);
    }

    #[test]
    fn reply_bulks_match_the_oracle(values in vec(bytes(), 0..12)) {
        let mut reply = Reply::default();
        reply.bulks(values.iter());
        prop_assert_eq!(reply.bytes, encode(&values));
    }

    #[test]
    fn numbers_round_trip(integer: i64, float: f64) {
        prop_assert_eq!(parse_i64(integer.to_string().as_bytes()), Some(integer));
        prop_assert_eq!(parse_f64(format_f64(float).as_bytes()), Some(float));
    }

    #[test]
    fn glob_agrees_with_its_definition(pattern in "[ab*?]{0,7}", texts in vec("[ab]{0,8}", 16)) {
        for text in texts {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(glob_matches(pattern, text), glob_by_definition(pattern, text));
        }
    }
}

#[test]
fn parser_reports_malformed_requests() {
    for (input, expected) in [
        ("*x\r\n", "invalid multibulk length"),
        ("*\r\n", "invalid multibulk length"),
        ("*01\r\n", "invalid multibulk length"),
        ("*-0\r\n", "invalid multibulk length"),
        ("*1\n", "invalid multibulk length"),
        ("*1048577\r\n", "invalid multibulk length"),
        ("*99999999999999999999", "invalid multibulk length"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$+1\r\n", "invalid bulk length"),
        ("*1\r\n$2000000000\r\n", "invalid bulk length; a request has at most 33554432 bytes"),
        ("*1\r\nPING\r\n", "expected '$', got 'P'"),
        ("*1\r\n\r\n", "expected '$', got ' '"),
        ("*1\r\n$3\r\nPING\r\n", "invalid CRLF in request"),
        ("GET \"a\r\n", "unbalanced quotes in request"),
        ("GET 'a'b\r\n", "unbalanced quotes in request"),
        ("GET \"a\\\n", "unbalanced quotes in request"),
        (&"a".repeat(64 * 1024), "too big inline request"),
    ] {
        let error = parse(input.as_bytes()).error.map(|error| error.to_string());
        assert_eq!(error, Some(format!("ERR Protocol error: {expected}")), "{input:?}");
    }
}

#[test]
fn parser_limits_the_whole_request_before_it_arrives() {
    let input = b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n";
    assert_eq!(parse_reads([&input[..]], input.len()).consumed, input.len());
    let headers = &input[..input.len() - b"key\r\n".len()];
    assert_eq!(parse_reads([headers], input.len() - 1).error, Some(ProtocolError::TooLarge(21)));
    assert_eq!(parse_reads([&b"PING\r\n"[..]], 6).consumed, 6);
    assert_eq!(parse_reads([&b"PING\r\n"[..]], 5).error, Some(ProtocolError::InlineLength));
}

#[test]
fn parser_yields_no_arguments_for_empty_requests() {
    assert_eq!(parse(b"\r\n\n \t\r\n*0\r\n*-1\r\n").requests, vec![Vec::<Vec<u8>>::new(); 5]);
}

#[test]
fn parser_forgets_its_progress_after_each_request() {
    let input = b"*1\r\n$1\r\na\r\n\nlong line\n*1\r\n$1\r\nb\r\nc\n";
    assert_eq!(parse(input).requests.len(), 5);
    hostile::requests(input);
}

#[test]
fn parser_does_not_rescan_an_incomplete_request() {
    // Damage to the checked part goes unnoticed only if the parser does not read it again.
    for (first, second) in
        [("*3\r\n$1\r\na\r\n", "*?\r\n$?\r\na\r\n$1\r\nb\r\n"), ("GET", "G\nT key")]
    {
        let mut parser = Parser::default();
        for input in [first, second] {
            assert_eq!(parser.parse(&mut input.as_bytes().to_vec(), BYTES_MAX), Ok(None));
        }
    }
}

#[test]
fn parser_keeps_eight_arguments_on_the_stack() {
    for mut input in [encode(&vec![b"a".to_vec(); 8]), b"1 2 3 4 5 6 7 '8'\n".to_vec()] {
        let (_, args) = Parser::default().parse(&mut input, BYTES_MAX).unwrap().unwrap();
        assert_eq!((args.len(), args.spilled()), (8, false));
    }
}

#[test]
fn inline_commands_follow_redis_quoting() {
    for (line, expected) in [
        ("  SET\tk   v ", &["SET", "k", "v"][..]),
        (r#""a b" '' "" 'c "d"'"#, &["a b", "", "", "c \"d\""]),
        (r#""\x41\x4\n\r\t\b\a\q\"\\""#, &["Ax4\n\r\t\x08\x07q\"\\"]),
        (r"'it\'s \n' a\n", &[r"it's \n", r"a\n"]),
        (r#"key"a b" c"#, &["keya b", "c"]),
    ] {
        let expected: Vec<_> = expected.iter().map(|word| word.as_bytes()).collect();
        for end in ["\n", "\r\n"] {
            assert_eq!(parse(format!("{line}{end}").as_bytes()).requests[0], expected, "{line}");
        }
    }
}

#[test]
fn reply_encodes_each_type_in_both_protocols() {
    type Case = (fn(&mut Reply), &'static str, &'static str);
    let cases: [Case; 14] = [
        (Reply::ok, "+OK|", "+OK|"),
        (|reply| reply.status("a\nb"), "+a b|", "+a b|"),
        (|reply| reply.error("ERR a\r\n+OK"), "-ERR a  +OK|", "-ERR a  +OK|"),
        (|reply| reply.integer(-7), ":-7|", ":-7|"),
        (|reply| reply.integer(u64::MAX), ":9223372036854775807|", ":9223372036854775807|"),
        (|reply| reply.bulk_or_null(Some(b"")), "$0||", "$0||"),
        (|reply| reply.bulk_or_null(None), "$-1|", "_|"),
        (Reply::null_array, "*-1|", "_|"),
        (|reply| reply.double(1.5), "$3|1.5|", ",1.5|"),
        (|reply| reply.boolean(true), ":1|", "#t|"),
        (|reply| reply.verbatim("hi"), "$2|hi|", "=6|txt:hi|"),
        (|reply| reply.set(0), "*0|", "~0|"),
        (
            |reply| {
                reply.map(1);
                reply.integer(1);
                reply.boolean(false);
            },
            "*2|:1|:0|",
            "%1|:1|#f|",
        ),
        (
            |reply| {
                reply.push(1);
                reply.ok();
            },
            "*1|+OK|",
            ">1|+OK|",
        ),
    ];
    for (write, expected_resp2, expected_resp3) in cases {
        for (protocol, expected) in
            [(Protocol::Resp2, expected_resp2), (Protocol::Resp3, expected_resp3)]
        {
            let mut reply = Reply::new(protocol);
            write(&mut reply);
            assert_eq!(String::from_utf8_lossy(&reply.bytes), expected.replace('|', "\r\n"));
            let len = match protocol {
                Protocol::Resp2 => resp2::decode::decode(&reply.bytes).unwrap().unwrap().1,
                Protocol::Resp3 => {
                    resp3::decode::complete::decode(&reply.bytes).unwrap().unwrap().1
                }
            };
            assert_eq!(len, reply.bytes.len());
        }
    }
}

#[test]
fn integers_must_be_canonical() {
    assert_eq!(parse_i64(b"-9223372036854775808"), Some(i64::MIN));
    assert_eq!(parse_i64(b"0"), Some(0));
    for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_eq!(parse_i64(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn floats_must_be_in_range() {
    for (text, value) in [("+.5", 0.5), ("1E3", 1e3), ("0e99", 0.0), ("-Inf", f64::NEG_INFINITY)] {
        assert_eq!(parse_f64(text.as_bytes()), Some(value), "{text:?}");
    }
    for text in ["", " 1", "1 ", "nan", "1e", "1e999", "1e-999", "1,5"] {
        assert_eq!(parse_f64(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn scores_print_with_seventeen_significant_digits() {
    for (value, text) in [
        (3.0, "3"),
        (-0.0, "-0"),
        (1.1, "1.1000000000000001"),
        (0.0001, "0.0001"),
        (0.00001, "1.0000000000000001e-05"),
        (1e16, "10000000000000000"),
        (1e17, "1e+17"),
        (-1.5e300, "-1.5000000000000001e+300"),
        (f64::NEG_INFINITY, "-inf"),
    ] {
        assert_eq!(format_f64(value), text);
    }
}

#[test]
fn glob_supports_classes_and_escapes() {
    for (pattern, matching, other) in [
        ("h[ae]llo", "hello", "hillo"),
        ("h[^e]llo", "hallo", "hello"),
        ("[a-c]", "b", "-"),
        ("[c-a]", "b", "d"),
        (r"[\]]", "]", r"\"),
        (r"\*", "*", "a"),
        (r"a\", r"a\", "a"),
        ("[ab", "b", "["),
        ("*[*]", "a*", "ab"),
    ] {
        assert!(glob_matches(pattern.as_bytes(), matching.as_bytes()), "{pattern}");
        assert!(!glob_matches(pattern.as_bytes(), other.as_bytes()), "{pattern}");
    }
}

#[test]
fn glob_with_many_stars_terminates() {
    assert!(!glob_matches(format!("{}b", "a*".repeat(10_000)).as_bytes(), &[b'a'; 30_000]));
}
