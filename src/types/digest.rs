//! The salted hash through which an audit compares values without transferring them.

use std::fmt;
use std::hash::Hasher;

use sha2::{Digest as _, Sha256};

/// Receives the content of a cached value, for comparison with other peers' copies.
///
/// It is passed to the function set with [`CacheBuilder::audit`](crate::CacheBuilder::audit). It
/// implements [`Hasher`], but the standard library's `Hash` output can differ between platforms and
/// compiler versions. Prefer [`update`](Self::update) unless all peers run the same build.
pub struct Digest(Sha256);

impl Digest {
    /// Starts the digest of one key. Equal values have unrelated digests under another key or salt.
    pub(crate) fn new(salt: [u64; 2], key: &[u8]) -> Self {
        let mut digest = Self(Sha256::new());
        salt.iter().for_each(|word| digest.write(&word.to_le_bytes()));
        digest.update(key);
        digest
    }

    /// Adds one field of the value. Boundaries count: `"ab", "c"` differs from `"a", "bc"`.
    pub fn update(&mut self, field: impl AsRef<[u8]>) {
        let field = field.as_ref();
        self.write(&(field.len() as u64).to_le_bytes());
        self.write(field);
    }
}

impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        let hash = self.0.clone().finalize();
        hash.iter().take(8).fold(0, |word, &byte| word << 8 | u64::from(byte))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Digest").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(salt: u64, key: &str, fields: &[&str]) -> u64 {
        let mut digest = Digest::new([salt, 2], key.as_bytes());
        fields.iter().for_each(|field| digest.update(field));
        digest.finish()
    }

    #[test]
    fn audit_digest_is_stable_and_depends_on_salt_key_and_field_boundaries() {
        let base = digest(1, "k", &["ab", "c"]);
        assert_eq!(base, 0xc4eb_db6d_f32e_1b8a, "peers of different releases compare digests");
        assert_ne!(base, digest(3, "k", &["ab", "c"]));
        assert_ne!(base, digest(1, "l", &["ab", "c"]));
        assert_ne!(base, digest(1, "k", &["a", "bc"]));
    }
}
