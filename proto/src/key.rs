//! Pre-shared encryption keys, key IDs and the keyring.
//!
//! A key is 32 random bytes shared by every peer of a mesh. It never encrypts packets directly:
//! each sender derives its own key from it (W-41). The key ID is also derived, reveals nothing
//! about the key, and is safe to display, send and log. Key bytes are zeroized when the last clone
//! is dropped, and never appear in `Debug` output.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use hkdf::Hkdf;
use sha2::Sha256;
use subtle::ConstantTimeEq as _;
use thiserror::Error;
use zeroize::{Zeroize as _, Zeroizing};

use crate::limits::KEYS_MAX;

/// Length of a key, in bytes.
pub(crate) const KEY_BYTES: usize = 32;

/// The public identifier of a [`Key`], displayed and parsed as 8 hexadecimal digits.
///
/// The ID is derived from the key, reveals nothing about it, and is safe to log. It is never 0,
/// which marks unencrypted packets (W-5 in `proto/WIRE.md`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(u32);

impl KeyId {
    /// Creates an ID from its numeric value. Returns `None` for 0.
    #[must_use]
    pub const fn new(number: u32) -> Option<Self> {
        if number == 0 { None } else { Some(Self(number)) }
    }

    /// Returns the numeric value, as it appears in packet headers.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for KeyId {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let digits = text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = digits.then(|| u32::from_str_radix(text, 16).ok()).flatten();
        number.and_then(Self::new).ok_or(KeyError::BadId)
    }
}

/// An error from parsing a key or changing a keyring. It never contains key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// The text is not a key of 64 hexadecimal digits.
    #[error("invalid key: expected 64 hexadecimal digits")]
    BadText,
    /// The text is not a key ID of 8 hexadecimal digits, or is all zeros.
    #[error("invalid key ID: expected 8 hexadecimal digits, not all zero")]
    BadId,
    /// The keyring already contains this key, or another key with the same ID.
    #[error("key {0} is already in the keyring")]
    Twice(KeyId),
    /// The keyring already contains the maximum of four keys.
    #[error("the keyring is full (at most {KEYS_MAX} keys); drop an unused key first")]
    Full,
    /// The keyring contains no key with this ID.
    #[error("key {0} is not in the keyring")]
    Unknown(KeyId),
    /// The key cannot be dropped because it encrypts outgoing packets.
    #[error("cannot drop key {0}: it encrypts outgoing packets; switch to another key first")]
    InUse(KeyId),
    /// The peer was started without a key, and encryption cannot be enabled at run time.
    #[error("this peer was started without a key; restart all peers with a key to encrypt")]
    NoKeys,
}

/// A 256-bit pre-shared key that encrypts and authenticates mesh traffic.
///
/// Parse one from 64 hexadecimal digits with [`str::parse`]. The bytes are zeroized when the last
/// clone is dropped. `Debug` prints only the [`KeyId`], and comparison takes constant time.
#[derive(Clone)]
pub struct Key {
    secret: Arc<Zeroizing<[u8; KEY_BYTES]>>,
    id: KeyId,
}

impl Key {
    /// Creates a key from bytes, which must come from a cryptographically secure random generator.
    #[must_use]
    pub fn from_bytes(mut bytes: [u8; KEY_BYTES]) -> Self {
        let secret = Zeroizing::new(bytes);
        bytes.zeroize();
        let mut id = [0; 4];
        expand(&extract(&secret[..], b"weft key id"), b"", &mut id);
        let id = KeyId(u32::from_le_bytes(id).max(1));
        Self { secret: Arc::new(secret), id }
    }

    /// Returns the key's public identifier.
    #[must_use]
    pub const fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the secret key as 64 hexadecimal digits, in a string that is zeroized on drop.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(2 * KEY_BYTES));
        for byte in self.secret.iter() {
            for digit in [byte >> 4, byte & 15] {
                text.push(char::from_digit(u32::from(digit), 16).unwrap_or('0'));
            }
        }
        text
    }

    /// Derives the secret for links between region gateways that share this key.
    #[must_use]
    pub fn of_link(&self) -> Zeroizing<[u8; KEY_BYTES]> {
        let mut secret = Zeroizing::new([0; KEY_BYTES]);
        expand(&extract(&self.secret[..], b"weft link 1"), b"", &mut secret[..]);
        secret
    }

    /// Returns the root secret from which the per-sender keys of `cluster` are derived.
    pub(crate) fn root(&self, cluster: &str) -> Root {
        Root(extract(&self.secret[..], &[b"weft seal 1 ", cluster.as_bytes()].concat()))
    }
}

impl FromStr for Key {
    type Err = KeyError;

    /// Parses 64 hexadecimal digits, ignoring leading and trailing whitespace.
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = text.trim().as_bytes();
        if text.len() != 2 * KEY_BYTES {
            return Err(KeyError::BadText);
        }
        let mut bytes = Zeroizing::new([0; KEY_BYTES]);
        for (byte, pair) in bytes.iter_mut().zip(text.as_chunks::<2>().0) {
            let digit =
                |index: usize| char::from(pair[index]).to_digit(16).ok_or(KeyError::BadText);
            *byte = u8::try_from(digit(0)? << 4 | digit(1)?).map_err(|_| KeyError::BadText)?;
        }
        Ok(Self::from_bytes(*bytes))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.secret[..].ct_eq(&other.secret[..]).into()
    }
}

impl Eq for Key {}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

/// The root secret from which a mesh's per-sender keys are derived.
pub(crate) struct Root(Zeroizing<[u8; 32]>);

impl Root {
    /// Fills `out` with key material derived for `info`. HKDF limits `out` to 8,160 bytes.
    pub(crate) fn derive(&self, info: &[u8], out: &mut [u8]) {
        expand(&self.0, info, out);
    }

    /// Derives an independent root secret for `purpose`.
    pub(crate) fn child(&self, purpose: &[u8]) -> Self {
        let mut child = Zeroizing::new([0; 32]);
        self.derive(purpose, &mut child[..]);
        Self(child)
    }
}

impl fmt::Debug for Root {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Root(..)")
    }
}

fn extract(secret: &[u8], salt: &[u8]) -> Zeroizing<[u8; 32]> {
    let (mut prk, _) = Hkdf::<Sha256>::extract(Some(salt), secret);
    let mut secret_key = Zeroizing::new([0; 32]);
    secret_key.copy_from_slice(&prk);
    prk.as_mut_slice().zeroize();
    secret_key
}

fn expand(prk: &[u8; 32], info: &[u8], out: &mut [u8]) {
    Hkdf::<Sha256>::from_prk(prk)
        .expect("invariant: the key is as long as a SHA-256 hash")
        .expand(info, out)
        .expect("invariant: the output is at most 255 hashes long");
}

/// The keys a peer accepts. The first, or primary, key encrypts outgoing packets.
///
/// The keyring is empty in an unencrypted mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keyring {
    keys: Vec<Key>,
}

impl Keyring {
    /// Creates a keyring. The first key becomes the primary key.
    ///
    /// # Errors
    /// Returns [`KeyError::Twice`] for a duplicate ID, or [`KeyError::Full`] for too many keys.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Result<Self, KeyError> {
        let mut keyring = Self::default();
        for key in keys {
            keyring.add(key)?;
        }
        Ok(keyring)
    }

    /// Returns `true` if there are no keys, so packets are unencrypted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the primary key, which encrypts outgoing packets.
    #[must_use]
    pub(crate) fn sealing(&self) -> Option<&Key> {
        self.keys.first()
    }

    /// Returns the key with this ID.
    #[must_use]
    pub fn find(&self, id: KeyId) -> Option<&Key> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// Returns the IDs of all keys, starting with the primary key.
    pub fn ids(&self) -> impl Iterator<Item = KeyId> {
        self.keys.iter().map(Key::id)
    }

    /// Adds a key. If the keyring was empty, it becomes the primary key.
    ///
    /// # Errors
    /// Returns [`KeyError::Twice`] for a duplicate ID, or [`KeyError::Full`] at the limit.
    pub fn add(&mut self, key: Key) -> Result<(), KeyError> {
        if self.find(key.id).is_some() {
            return Err(KeyError::Twice(key.id));
        }
        if self.keys.len() >= KEYS_MAX {
            return Err(KeyError::Full);
        }
        self.keys.push(key);
        Ok(())
    }

    /// Makes this key the primary key.
    ///
    /// # Errors
    /// Returns [`KeyError::Unknown`] if the key is not in the keyring.
    pub fn use_key(&mut self, id: KeyId) -> Result<(), KeyError> {
        let index = self.keys.iter().position(|key| key.id == id).ok_or(KeyError::Unknown(id))?;
        self.keys[..=index].rotate_right(1);
        Ok(())
    }

    /// Removes a key.
    ///
    /// # Errors
    /// Returns [`KeyError::Unknown`] if the key is absent, or [`KeyError::InUse`] if it is primary.
    pub fn drop_key(&mut self, id: KeyId) -> Result<(), KeyError> {
        let index = self.keys.iter().position(|key| key.id == id).ok_or(KeyError::Unknown(id))?;
        if index == 0 {
            return Err(KeyError::InUse(id));
        }
        self.keys.remove(index);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_bytes([byte; KEY_BYTES])
    }

    #[test]
    fn w40_key_id_matches_golden_value_and_text_round_trips() {
        assert_eq!(key(7).id().to_string(), "127547f7");
        let text = key(7).to_text();
        assert_eq!(&**text, "07".repeat(32));
        assert_eq!(text.parse::<Key>(), Ok(key(7)));
        assert_eq!(key(7).id().to_string().parse(), Ok(key(7).id()));
    }

    #[test]
    fn parse_rejects_malformed_keys_and_ids() {
        let long = "07".repeat(33);
        for bad in ["", "07", &long, &"0g".repeat(32), &"é".repeat(32), &"+1".repeat(32)] {
            assert_eq!(bad.parse::<Key>(), Err(KeyError::BadText), "{bad}");
        }
        for bad in ["", "00000000", "0123456", "012345678", "+1234567"] {
            assert_eq!(bad.parse::<KeyId>(), Err(KeyError::BadId), "{bad}");
        }
    }

    #[test]
    fn debug_output_hides_key_material() {
        let keyring = Keyring::new([key(7), key(8)]).unwrap();
        let output = format!("{keyring:?} {:?} {:?}", key(7), key(7).root("c"));
        assert!(!output.contains("07") && !output.contains("7, 7"), "{output}");
        assert!(output.contains(&key(7).id().to_string()), "{output}");
    }

    #[test]
    fn keyring_encrypts_with_primary_key() {
        let mut keyring = Keyring::new([key(1), key(2), key(3)]).unwrap();
        let id = |byte| key(byte).id();
        assert_eq!(keyring.add(key(2)), Err(KeyError::Twice(id(2))));
        assert_eq!(keyring.use_key(id(9)), Err(KeyError::Unknown(id(9))));
        assert_eq!(keyring.drop_key(id(1)), Err(KeyError::InUse(id(1))));
        keyring.use_key(id(3)).unwrap();
        assert_eq!(keyring.sealing(), Some(&key(3)));
        assert_eq!(keyring.ids().collect::<Vec<_>>(), [id(3), id(1), id(2)]);
        keyring.drop_key(id(1)).unwrap();
        assert!(keyring.find(id(1)).is_none());
        for byte in 10.. {
            if let Err(error) = keyring.add(key(byte)) {
                assert_eq!(error, KeyError::Full);
                break;
            }
        }
        assert_eq!(keyring.ids().count(), KEYS_MAX);
    }
}
