//! Redis' glob patterns: `*`, `?`, `[a-z]`, `[^a]` and backslash escapes.

/// Returns whether `pattern` matches all of `text`.
///
/// Every token except `*` matches exactly one byte, so only the most recent `*` ever needs to be
/// retried. The time is at most proportional to the product of the two lengths.
pub(crate) fn glob_matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // The pattern after the most recent `*`, and the text that it was last tried against.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            if rest.is_empty() {
                return true;
            }
            pattern = rest;
            retry = Some((rest, text));
            continue;
        }
        let [byte, remaining @ ..] = text else {
            return pattern.is_empty();
        };
        if let Some(rest) = match_token(pattern, *byte) {
            (pattern, text) = (rest, remaining);
        } else if let Some((after_star, [_, later @ ..])) = retry {
            (pattern, text) = (after_star, later);
            retry = Some((after_star, later));
        } else {
            return false;
        }
    }
}

/// Returns the rest of the pattern if its first token matches `byte`.
fn match_token(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (matches, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (contains, rest) = class_contains(class, byte);
            (!contains, rest)
        }
        [b'[', class @ ..] => class_contains(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    matches.then_some(rest)
}

/// Returns whether a character class contains `byte`, and the pattern after the class. The end of
/// the pattern closes a class.
fn class_contains(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut contains = false;
    loop {
        let (from, to, rest) = match class {
            [] => return (contains, class),
            [b']', rest @ ..] => return (contains, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        contains |= (*from..=*to).contains(&byte);
        class = rest;
    }
}
