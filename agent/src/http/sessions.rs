//! Dashboard sessions and the single-use codes that open them.
//!
//! A browser must not hold the admin token. An operator therefore creates a code, which travels in
//! the fragment of a URL, and the page exchanges it for a read-only session. Both tables are in
//! memory, so a restart ends every session.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use subtle::ConstantTimeEq as _;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::limits::{CODE_LIFETIME, CODES_MAX, SESSION_LIFETIME, SESSIONS_MAX};

/// 128 random bits cannot be guessed, so failed attempts need no rate limit.
const SECRET_BYTES: usize = 16;

/// The unused codes and open sessions of one admin interface.
pub(super) struct Sessions {
    codes: Secrets,
    sessions: Secrets,
}

impl Sessions {
    pub(super) const fn new() -> Self {
        Self {
            codes: Secrets::new(CODES_MAX, CODE_LIFETIME),
            sessions: Secrets::new(SESSIONS_MAX, SESSION_LIFETIME),
        }
    }

    /// Creates a code that opens one session.
    pub(super) fn create_code(&self, now: Instant) -> String {
        self.codes.issue(now)
    }

    /// Consumes a code and returns the token of a new session, or `None` if the code is invalid.
    pub(super) fn open(&self, code: &str, now: Instant) -> Option<String> {
        let mut codes = self.codes.unexpired(now);
        let index = position(&codes, code.as_bytes())?;
        codes.remove(index);
        drop(codes);
        Some(self.sessions.issue(now))
    }

    /// Invalidates all codes and sessions.
    pub(super) fn clear(&self, now: Instant) {
        self.codes.unexpired(now).clear();
        self.sessions.unexpired(now).clear();
    }

    /// Returns when the session with this token expires, or `None` if there is none.
    pub(super) fn expiry(&self, token: &[u8], now: Instant) -> Option<Instant> {
        let sessions = self.sessions.unexpired(now);
        position(&sessions, token).map(|index| sessions[index].expires_at)
    }
}

struct Secret {
    text: Zeroizing<String>,
    expires_at: Instant,
}

/// A bounded table of expiring secrets, oldest first. At capacity, a new one replaces the oldest.
struct Secrets {
    entries: Mutex<VecDeque<Secret>>,
    capacity: usize,
    lifetime: Duration,
}

impl Secrets {
    const fn new(capacity: usize, lifetime: Duration) -> Self {
        Self { entries: Mutex::new(VecDeque::new()), capacity, lifetime }
    }

    fn issue(&self, now: Instant) -> String {
        let mut bytes = [0; SECRET_BYTES];
        getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
        let text = hex::encode(bytes);
        let mut entries = self.unexpired(now);
        if entries.len() == self.capacity {
            entries.pop_front();
        }
        entries.push_back(Secret { text: text.clone().into(), expires_at: now + self.lifetime });
        text
    }

    /// Locks the table and removes its expired entries.
    fn unexpired(&self, now: Instant) -> MutexGuard<'_, VecDeque<Secret>> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|secret| now < secret.expires_at);
        entries
    }
}

/// Finds a secret. Each comparison takes constant time, so a failed search reveals no part of one.
fn position(entries: &VecDeque<Secret>, presented: &[u8]) -> Option<usize> {
    entries.iter().position(|secret| presented.ct_eq(secret.text.as_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    #[test]
    fn code_opens_one_session_within_a_minute() {
        let (sessions, start) = (Sessions::new(), Instant::now());
        let (used, unused) = (sessions.create_code(start), sessions.create_code(start));
        let expiry = start + Duration::from_secs(60);
        for wrong in ["", &used[1..], &format!("{used}0")] {
            assert_eq!(sessions.open(wrong, start), None, "{wrong}");
        }
        assert!(sessions.open(&used, expiry - TICK).is_some());
        assert_eq!(sessions.open(&used, expiry - TICK), None);
        assert_eq!(sessions.open(&unused, expiry), None);
    }

    #[test]
    fn session_expires_after_twelve_hours() {
        let (sessions, start) = (Sessions::new(), Instant::now());
        let token = sessions.open(&sessions.create_code(start), start).unwrap();
        let expiry = start + Duration::from_secs(12 * 3_600);
        assert_eq!(sessions.expiry(token.as_bytes(), expiry - TICK), Some(expiry));
        assert_eq!(sessions.expiry(token.as_bytes(), expiry), None);
    }

    #[test]
    fn codes_and_session_tokens_are_not_interchangeable() {
        let (sessions, now) = (Sessions::new(), Instant::now());
        let code = sessions.create_code(now);
        assert_eq!(sessions.expiry(code.as_bytes(), now), None);
        let token = sessions.open(&code, now).unwrap();
        assert_eq!(sessions.open(&token, now), None);
    }

    #[test]
    fn full_tables_drop_their_oldest_entry() {
        let (sessions, now) = (Sessions::new(), Instant::now());
        let codes: Vec<_> = (0..=CODES_MAX).map(|_| sessions.create_code(now)).collect();
        assert_eq!(sessions.open(&codes[0], now), None);
        assert!(sessions.open(&codes[1], now).is_some());

        let open = |_| sessions.open(&sessions.create_code(now), now).unwrap();
        let tokens: Vec<_> = (0..=SESSIONS_MAX).map(open).collect();
        assert_eq!(sessions.expiry(tokens[0].as_bytes(), now), None);
        assert!(sessions.expiry(tokens[1].as_bytes(), now).is_some());
    }
}
