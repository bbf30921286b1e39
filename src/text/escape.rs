//! Shows untrusted text safely: which characters to escape, and quoting for suggested commands.

/// Returns whether `c` controls a terminal, reorders text, or has no glyph of its own.
///
/// These are the general categories Cc, Cf, Zl and Zp, and the default-ignorable code points.
/// Combining marks are visible, and many scripts need them.
#[must_use]
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(
            u32::from(c),
            0xad | 0x34f | 0x600..=0x605 | 0x61c | 0x6dd | 0x70f | 0x890..=0x891 | 0x8e2
                | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f
                | 0x2028..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0
                | 0xfff0..=0xfffb | 0x110bd | 0x110cd | 0x13430..=0x1343f | 0x1bca0..=0x1bca3
                | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff
        )
}

/// Quotes `text` if a shell would not take it as one literal word.
///
/// Text with [invisible](is_invisible) characters gets the `$'…'` form of bash, zsh and
/// POSIX.1-2024, so the result is safe to print and still denotes the same bytes.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else if text.chars().any(is_invisible) {
        // Three octal digits end an escape, whereas `\x` may consume a digit that follows.
        let escape = |byte: u8| match char::from(byte) {
            c if is_plain(c) => c.to_string(),
            _ => format!("\\{byte:03o}"),
        };
        format!("$'{}'", text.bytes().map(escape).collect::<String>())
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn shell_word_is_visible_and_reads_back_as_one_word() {
        assert_eq!(shell_word("web-1.eu"), "web-1.eu");
        for text in ["", "a b", "it's", "$HOME`id`*!", "~", "a\\", "ü", "\u{1b}7'\n\u{202e}ü\\1"]
        {
            let word = shell_word(text);
            assert!(!word.contains(is_invisible), "{word:?}");
            let script = format!("set -- {word}; printf '%s:%s' $# \"$1\"");
            let output = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("1:{text}"), "{word}");
        }
    }
}
