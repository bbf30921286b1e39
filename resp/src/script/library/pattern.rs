//! A backtracking matcher for Lua patterns that observes the time limit.
//!
//! Lua's own matcher can take exponential time and overflow the native stack, and the standalone
//! crates that replace it cannot be interrupted either.

use std::ops::Range;

use mlua::{Error, Result};
use smallvec::SmallVec;

use crate::script::budget::Budget;

/// The limits of later Lua versions. Each capture and repetition in a pattern adds one level.
const CAPTURES_MAX: usize = 32;
const RECURSION_MAX: usize = 200;

pub(super) struct Match {
    pub(super) range: Range<usize>,
    pub(super) captures: SmallVec<Capture, 4>,
}

#[derive(Clone)]
pub(super) enum Capture {
    Text(Range<usize>),
    /// The offset of an empty pair of parentheses.
    Position(usize),
    /// The start of a capture whose closing parenthesis has not been reached.
    Open(usize),
}

/// Returns the first match that starts at `from` or later.
pub(super) fn find(
    budget: &Budget,
    text: &[u8],
    pattern: &[u8],
    from: usize,
) -> Result<Option<Match>> {
    let (pattern, last) = match pattern {
        [b'^', rest @ ..] => (rest, from.min(text.len())),
        _ => (pattern, text.len()),
    };
    let mut matcher = Matcher { budget, text, captures: SmallVec::new() };
    for start in from..=last {
        if let Some(end) = matcher.attempt(start, pattern, 0)? {
            return Ok(Some(Match { range: start..end, captures: matcher.captures }));
        }
    }
    Ok(None)
}

struct Matcher<'a> {
    budget: &'a Budget,
    text: &'a [u8],
    captures: SmallVec<Capture, 4>,
}

impl Matcher<'_> {
    /// Matches all of `pattern` at offset `at`, and returns where the match ends. A failed attempt
    /// leaves the captures as they were.
    fn attempt(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if depth > RECURSION_MAX {
            return Err(self.budget.refuse("pattern too complex"));
        }
        loop {
            self.budget.spend(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => {
                    return self.open(Capture::Position(at), at, rest, depth);
                }
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    if !rest.starts_with(b"[") {
                        return Err(Error::runtime("missing '[' after '%f' in pattern"));
                    }
                    let (set, rest) = self.split_class(rest)?;
                    let before = self.text[..at].last().copied().unwrap_or(0);
                    let after = self.text.get(at).copied().unwrap_or(0);
                    ((!in_class(set, before) && in_class(set, after)).then_some(at), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match self.split_class(pattern)? {
                    (class, [quantifier @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, class, *quantifier, rest, depth + 1);
                    }
                    (class, rest) => (self.accepts(class, at)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn repeat(
        &mut self,
        at: usize,
        class: &[u8],
        quantifier: u8,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        let mut end = at;
        if quantifier == b'-' {
            loop {
                let found = self.attempt(end, rest, depth)?;
                if found.is_some() || !self.accepts(class, end)? {
                    return Ok(found);
                }
                end += 1;
            }
        }
        while (quantifier != b'?' || end == at) && self.accepts(class, end)? {
            end += 1;
        }
        for end in (at + usize::from(quantifier == b'+')..=end).rev() {
            if let found @ Some(_) = self.attempt(end, rest, depth)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn open(
        &mut self,
        capture: Capture,
        at: usize,
        rest: &[u8],
        depth: usize,
    ) -> Result<Option<usize>> {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let found = self.attempt(at, rest, depth + 1)?;
        if found.is_none() {
            self.captures.pop();
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> Result<Option<usize>> {
        let innermost = self.captures.iter().enumerate().rev().find_map(|entry| match entry {
            (index, &Capture::Open(start)) => Some((index, start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start..at);
        let found = self.attempt(at, rest, depth + 1)?;
        if found.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(found)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1_usize;
        for (offset, &byte) in self.text.iter().enumerate().skip(at + 1) {
            self.budget.spend(1)?;
            if byte == close {
                unclosed -= 1;
                if unclosed == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if byte == open {
                unclosed += 1;
            }
        }
        Ok(None)
    }

    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Text(range)) => {
                self.budget.spend(range.len())?;
                let captured = &self.text[range.clone()];
                Ok(self.text[at..].starts_with(captured).then_some(at + captured.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Error::runtime("invalid capture index")),
        }
    }

    fn accepts(&self, class: &[u8], at: usize) -> Result<bool> {
        self.budget.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|&byte| in_class(class, byte)))
    }

    /// Splits a non-empty pattern after its first character class.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8])> {
        let len = match pattern {
            [b'%'] => return Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', ..] => {
                // The first member of a set can be a closing bracket.
                let first = if pattern.starts_with(b"[^") { 2 } else { 1 };
                let mut index = first;
                loop {
                    match pattern.get(index) {
                        Some(b']') if index > first => break index + 1,
                        Some(b'%') => index += 2,
                        Some(_) => index += 1,
                        None => return Err(Error::runtime("malformed pattern (missing ']')")),
                    }
                }
            }
            _ => 1,
        };
        self.budget.spend(len)?;
        Ok(pattern.split_at(len))
    }
}

fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => in_named_class(*name, byte),
        [b'[', b'^', members @ .., b']'] => !in_set(members, byte),
        [b'[', members @ .., b']'] => in_set(members, byte),
        _ => class == [byte],
    }
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
