//! Tests of the text reader and the list and duration parsers.

use std::io::BufReader;
use std::time::Duration;

use proptest::prelude::*;

use super::*;

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

/// Reads with a large and a one-byte buffer, and checks that the results agree.
fn lines(bytes: &[u8], line_bytes_max: usize) -> Result<Vec<Vec<u8>>, String> {
    let [whole, split] = [4096, 1].map(|capacity| {
        Lines::new(BufReader::with_capacity(capacity, bytes), line_bytes_max)
            .map(|line| line.map(|line| line.bytes).map_err(|error| error.to_string()))
            .collect::<Result<Vec<_>, _>>()
    });
    assert_eq!(whole, split);
    whole
}

#[test]
fn text_encodings_and_line_endings_give_the_same_lines() {
    let expected = ["a", "", "é 日本 🦀", "ਪੰਜਾਬ"];
    for ending in ["\n", "\r\n", "\r"] {
        for last in ["", ending] {
            let plain = expected.join(ending) + last;
            let marked = format!("{BOM}{plain}");
            let (le, be) = (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for bytes in [plain.as_bytes(), marked.as_bytes(), &le, &be] {
                assert_eq!(lines(bytes, 15).unwrap(), expected.map(str::as_bytes), "{bytes:?}");
                assert_eq!(decode(bytes).unwrap(), plain.replace(ending, "\n"));
            }
        }
    }
}

#[test]
fn text_concatenated_files_lose_their_boms() {
    let text = "\u{feff}a\r\n\u{feff}\u{feff}b\n\u{feff}";
    for bytes in [text.as_bytes(), &utf16(text, u16::to_le_bytes)] {
        assert_eq!(lines(bytes, 1).unwrap(), [b"a", b"b"]);
    }
    let joined = "x\na # one\u{feff}b\n";
    assert!(lines(joined.as_bytes(), 99).unwrap_err().starts_with("line 2 has a byte order mark"));
    assert_eq!(decode(joined.as_bytes()).unwrap(), joined);
    assert_eq!(entries(joined).collect::<Vec<_>>(), [(1, "x"), (2, "a"), (2, "b")]);
}

#[test]
fn text_unsupported_encodings_are_refused() {
    let marked = utf16("\u{feff}a\n", u16::to_le_bytes);
    let utf32: Vec<u8> = "\u{feff}a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
    for bytes in [
        utf16("ab", u16::to_le_bytes),
        utf16("ab\n", u16::to_be_bytes),
        utf16("日本\n", u16::to_le_bytes),
        utf32,
        [b"a\n", &marked[..]].concat(),
        [&marked[..], b"bc\n"].concat(),
        [&marked[..], b"bcd\n"].concat(),
        [&marked[..], b"\x00\xd8a\x00"].concat(),
        [marked, utf16("\u{feff}a\n", u16::to_be_bytes)].concat(),
    ] {
        assert!(lines(&bytes, 99).unwrap_err().contains("UTF-16"), "{bytes:?}");
        assert!(decode(&bytes).is_err(), "{bytes:?}");
    }
}

#[test]
fn text_binary_lines_are_kept_but_not_decoded() {
    let bytes = b"\xffa\n\xff\xfe\na\0b\n";
    assert_eq!(lines(bytes, 3).unwrap(), [&b"\xffa"[..], b"\xff\xfe", b"a\0b"]);
    let error = decode(b"a\ncaf\xe9").unwrap_err().to_string();
    assert!(error.starts_with("line 2 is not valid UTF-8"), "{error}");
}

#[test]
fn text_limits_stop_endless_input() {
    let endless = |byte| BufReader::new(b"ok\n".chain(io::repeat(byte)));
    let last = |lines: Lines<_>| lines.last().unwrap().unwrap_err().to_string();
    assert_eq!(last(Lines::new(endless(b'x'), 9)), "line 2 exceeds the limit of 9 bytes");
    let limited = Lines::new(endless(b'\n'), 9).total_bytes_max(99);
    assert_eq!(last(limited), "exceeds the limit of 99 bytes");
    assert!(matches!(read_to_string(endless(b'x'), 9), Err(TextError::TooLarge { .. })));
    assert_eq!(read_to_string(&b"1234"[..], 4).unwrap(), "1234");
}

#[test]
fn text_excerpt_is_short_and_on_one_line() {
    assert_eq!(excerpt("a\nb"), r#""a\nb""#);
    assert_eq!(excerpt(&"é".repeat(500)), format!("\"{}\"... (1000 bytes)", "é".repeat(80)));
}

#[test]
fn list_splits_at_unescaped_commas() {
    assert_eq!(list::split(" a, b\u{a0},,c,"), ["a", "b", "c"]);
    assert_eq!(list::split(r"a\,b,c\d,e\\,f,g\"), ["a,b", r"c\d", r"e\,f", r"g\"]);
    assert_eq!(list::split_all(&["a,b", "c"]).unwrap(), ["a", "b", "c"]);
    assert_eq!(list::split_all(&["a", " ,"]), Err(list::EmptyList));
}

#[test]
fn list_flags_are_normalized_and_other_arguments_are_not() {
    let args = ["x", "--a", "1, 2,", "--b", "1, 2,", "--a=3 ,,4"].map(Into::into);
    assert_eq!(
        list::normalize_flags(args, &["--a"]),
        ["x", "--a", "1,2", "--b", "1, 2,", "--a=3,4"]
    );
}

#[test]
fn duration_accepts_common_spellings() {
    let parse = |text| duration::parse(text, Duration::from_secs(30 * 86_400));
    for (millis, spellings) in [
        (500, &["0.5", ".5s", "500ms", "5e2ms", "5e-1", "+0.5s", "500000us"][..]),
        (300_000, &["300", "5m", "5min", " 5 Minutes "]),
        (5_400_000, &["1h30m", "1h 30min", "1.5h", "1.5H"]),
        (604_800_000, &["7d", "1w"]),
    ] {
        for text in spellings {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }
    for bad in ["", "s", "-1", "1h-5m", "nan", "infs", "5 years", "5M", "1h30", "1,5s", "1 0s"] {
        assert!(parse(bad).unwrap_err().starts_with("expected a duration"), "{bad}");
    }
    assert_eq!(parse("1e99").unwrap_err(), "the duration exceeds the limit of 30d");
}

proptest! {
    #[test]
    fn duration_format_parses_back(nanos in 0..1_u64 << 53) {
        let expected = Duration::from_nanos(nanos);
        prop_assert_eq!(duration::parse(&duration::format(expected), expected), Ok(expected));
    }

    #[test]
    fn text_result_is_independent_of_buffering(
        bytes in prop::collection::vec(prop::sample::select(&b"a\r\n\0\xff\xfe\xef\xbb\xbf\xd8"[..]), 0..12),
    ) {
        drop(lines(&bytes, 64));
        drop(decode(&bytes));
    }

    #[test]
    fn list_can_express_every_name(name in "[!-~]{1,8}") {
        prop_assert_eq!(list::split(&name.replace(',', "\\,")), [name]);
    }
}
