//! Glob patterns that match keys, for bulk invalidation and key policies.

use std::fmt;

use thiserror::Error;
use weft_proto::limits::PATTERN_BYTES_MAX;

/// Matching steps allowed per byte of key and pattern. Non-adversarial patterns need two or three.
const STEPS_PER_BYTE: usize = 16;

/// A glob pattern that matches keys.
///
/// `*` matches zero or more bytes, `?` matches one byte, and a backslash escapes the next byte.
#[derive(Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The literal prefix of every matching key.
    prefix: Box<[u8]>,
    /// The remainder of the pattern, which is empty or starts with a wildcard.
    rest: Box<[Step]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Byte(u8),
    AnyByte,
    AnyBytes,
}

/// The error returned for an invalid key pattern. The operation had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidPattern {
    /// The pattern exceeds the maximum length.
    #[error("pattern of {len} bytes is too long: the limit is {max} bytes")]
    TooLong {
        /// Length of the pattern, in bytes.
        len: usize,
        /// Maximum length, in bytes.
        max: usize,
    },
    /// The pattern is empty or begins with a wildcard, so every key would have to be compared.
    #[error("invalid pattern: it must begin with a literal character, not `*` or `?`")]
    NoPrefix,
    /// The pattern ends with an unescaped backslash.
    #[error("invalid pattern: trailing backslash; use two backslashes to match a literal one")]
    Escape,
}

impl Pattern {
    /// Returns the pattern's specificity: whether it matches exactly one key, and its number of
    /// literal bytes. Of two patterns that match a key, the one with the greater rank is more
    /// specific.
    #[must_use]
    pub fn rank(&self) -> (bool, usize) {
        let literal = self.rest.iter().filter(|step| matches!(step, Step::Byte(_))).count();
        (self.rest.is_empty(), self.prefix.len() + literal)
    }

    /// Parses a pattern.
    ///
    /// # Errors
    /// Returns [`InvalidPattern`] if `text` is too long, has no literal prefix or ends with an
    /// unescaped backslash.
    pub fn new(text: &[u8]) -> Result<Self, InvalidPattern> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(InvalidPattern::TooLong { len: text.len(), max: PATTERN_BYTES_MAX });
        }
        let (mut steps, mut bytes) = (Vec::with_capacity(text.len()), text.iter());
        while let Some(&byte) = bytes.next() {
            steps.push(match byte {
                b'*' => Step::AnyBytes,
                b'?' => Step::AnyByte,
                b'\\' => Step::Byte(*bytes.next().ok_or(InvalidPattern::Escape)?),
                byte => Step::Byte(byte),
            });
        }
        let literal = |step: &Step| if let Step::Byte(byte) = step { Some(*byte) } else { None };
        let prefix: Box<[u8]> = steps.iter().map_while(literal).collect();
        if prefix.is_empty() {
            return Err(InvalidPattern::NoPrefix);
        }
        let rest = steps[prefix.len()..].into();
        Ok(Self { prefix, rest })
    }

    /// Returns the literal prefix, which is at least one byte long.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns `true` if the pattern matches the whole key.
    ///
    /// Backtracking is limited to a multiple of the combined length of key and pattern. A key that
    /// reaches the limit counts as a match, so the cache over-invalidates instead of stalling.
    pub fn matches(&self, key: &[u8]) -> bool {
        self.compare(key).unwrap_or(true)
    }

    /// Like [`matches`](Self::matches), but returns `None` if the backtracking limit is reached.
    #[must_use]
    pub fn compare(&self, key: &[u8]) -> Option<bool> {
        let Some(key) = key.strip_prefix(&*self.prefix) else { return Some(false) };
        let (mut step, mut offset) = (0, 0);
        let mut budget = STEPS_PER_BYTE * (key.len() + self.rest.len());
        // Backtracking state: the step after the last `*`, and the key offset where it was tried.
        let mut retry = None;
        while offset < key.len() {
            if budget == 0 {
                return None;
            }
            budget -= 1;
            match self.rest.get(step) {
                Some(Step::AnyBytes) => {
                    step += 1;
                    retry = Some((step, offset));
                }
                Some(Step::AnyByte) => (step, offset) = (step + 1, offset + 1),
                Some(Step::Byte(byte)) if *byte == key[offset] => {
                    (step, offset) = (step + 1, offset + 1)
                }
                // Only the last `*` needs to consume more, because earlier ones matched minimally.
                _ => match &mut retry {
                    Some((after, from)) => {
                        *from += 1;
                        (step, offset) = (*after, *from);
                    }
                    None => return Some(false),
                },
            }
        }
        Some(self.rest[step..].iter().all(|&step| step == Step::AnyBytes))
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pattern({:?}, {:?})", String::from_utf8_lossy(&self.prefix), self.rest)
    }
}
