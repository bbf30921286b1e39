//! Packet protection: authenticated encryption, or a checksum in meshes without a key.
//!
//! A packet is encrypted once for all receivers. Decryption writes the body into a buffer aligned
//! for the batch archive, so it can be read in place. [`crate::admit`] decides which packets are
//! decrypted, and with which key.

use std::fmt;

use aes_gcm::Aes256Gcm;
use aes_gcm::aead::{AeadInOut, KeyInit as _, Nonce, Tag};
use chacha20poly1305::ChaCha20Poly1305;
use rapidhash::v3::{RapidSecrets, rapidhash_v3_seeded};
use rkyv::util::AlignedVec;
use zeroize::{ZeroizeOnDrop, Zeroizing};

use crate::error::DropReason;
use crate::key::{KeyId, Root};

/// A packet body buffer, aligned for zero-copy reads.
pub(crate) type BodyBuffer = AlignedVec<16>;

/// Length of the checksum that follows an unencrypted body, in bytes (W-5).
pub const PLAIN_TAG_BYTES: usize = 8;
/// Length of the authentication tag that follows an encrypted body, in bytes (W-41).
pub(crate) const TAG_BYTES: usize = 16;

const CHECKSUM_SEED: u64 = 0x7765_6674_2e70_6c6e;

fn checksum(header: &[u8], body: &[u8]) -> [u8; PLAIN_TAG_BYTES] {
    const SECRETS: RapidSecrets = RapidSecrets::seed(CHECKSUM_SEED);
    let header_hash = rapidhash_v3_seeded(header, &SECRETS);
    (rapidhash_v3_seeded(body, &SECRETS) ^ header_hash.rotate_left(23)).to_le_bytes()
}

/// Appends an eight-byte checksum, which detects corruption but not tampering (W-5).
///
/// `packet[..body_offset]` is the encoded header, and the rest is the body.
pub fn seal_plain(packet: &mut Vec<u8>, body_offset: usize) {
    let (header, body) = packet.split_at(body_offset);
    let tag = checksum(header, body);
    packet.extend_from_slice(&tag);
}

/// Verifies the checksum of an unencrypted body, and copies the body into `body`.
///
/// # Errors
/// Returns [`DropReason::Truncated`] if the checksum is missing, or [`DropReason::BadTag`] if it
/// does not match.
pub(crate) fn open_plain(
    header: &[u8],
    payload: &[u8],
    body: &mut BodyBuffer,
) -> Result<(), DropReason> {
    let (plain, tag) =
        payload.split_last_chunk::<PLAIN_TAG_BYTES>().ok_or(DropReason::Truncated)?;
    if checksum(header, plain) != *tag {
        return Err(DropReason::BadTag);
    }
    body.clear();
    body.extend_from_slice(plain);
    Ok(())
}

/// A cipher suite for packet encryption (W-41 in `proto/WIRE.md`).
///
/// Every peer can decrypt both suites, and encrypts with the one that suits its processor.
#[doc(alias = "cipher")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum Suite {
    /// AES-256-GCM, which is fastest on processors with AES instructions.
    Aes256Gcm = 1,
    /// ChaCha20-Poly1305, which is fast and constant-time on any processor.
    ChaCha20Poly1305 = 2,
}

impl Suite {
    /// Returns the suite that a packet header byte identifies, or `None` if it is unknown.
    #[must_use]
    pub const fn from_wire(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Aes256Gcm),
            2 => Some(Self::ChaCha20Poly1305),
            _ => None,
        }
    }

    /// Returns the suite's display name, such as `AES-256-GCM`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Aes256Gcm => "AES-256-GCM",
            Self::ChaCha20Poly1305 => "ChaCha20-Poly1305",
        }
    }
}

enum Algorithm {
    Aes(Box<Aes256Gcm>),
    ChaCha(ChaCha20Poly1305),
}

/// Asserts that the ciphers zeroize their keys on drop, which depends on their crates' features.
const _: fn() = || {
    const fn assert_zeroize_on_drop<T: ZeroizeOnDrop>() {}
    assert_zeroize_on_drop::<Aes256Gcm>();
    assert_zeroize_on_drop::<ChaCha20Poly1305>();
};

/// The cipher for one sender and one key of the keyring. Zeroized on drop.
pub(crate) struct Cipher {
    algorithm: Algorithm,
    id: KeyId,
    suite: Suite,
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cipher({}, {})", self.id, self.suite.label())
    }
}

impl Cipher {
    /// Derives the key of `sender` (W-41).
    pub(crate) fn derive(root: &Root, id: KeyId, suite: Suite, sender: &[u8; 16]) -> Self {
        let mut info = [0; 17];
        info[0] = suite as u8;
        info[1..].copy_from_slice(sender);
        let mut key = Zeroizing::new([0; 32]);
        root.derive(&info, &mut key[..]);
        let key: &[u8; 32] = &key;
        let algorithm = match suite {
            Suite::Aes256Gcm => Algorithm::Aes(Box::new(Aes256Gcm::new(key.into()))),
            Suite::ChaCha20Poly1305 => Algorithm::ChaCha(ChaCha20Poly1305::new(key.into())),
        };
        Self { algorithm, id, suite }
    }

    pub(crate) const fn id(&self) -> KeyId {
        self.id
    }

    pub(crate) const fn suite(&self) -> Suite {
        self.suite
    }

    /// Encrypts a packet in place and appends the authentication tag.
    ///
    /// `packet[..body_offset]` is the header, which is authenticated but not encrypted. `counter`
    /// must never be reused for different contents.
    pub(crate) fn encrypt(&self, counter: u64, packet: &mut Vec<u8>, body_offset: usize) {
        let (header, body) = packet.split_at_mut(body_offset);
        let tag = match &self.algorithm {
            Algorithm::Aes(aes) => encrypt_in_place(&**aes, counter, header, body),
            Algorithm::ChaCha(chacha) => encrypt_in_place(chacha, counter, header, body),
        };
        packet.extend_from_slice(&tag);
    }

    /// Authenticates `payload` and decrypts it into `body`, which is cleared first.
    pub(crate) fn decrypt(
        &self,
        counter: u64,
        header: &[u8],
        payload: &[u8],
        body: &mut BodyBuffer,
    ) -> Result<(), DropReason> {
        let (ciphertext, tag) =
            payload.split_last_chunk::<TAG_BYTES>().ok_or(DropReason::Truncated)?;
        body.clear();
        body.extend_from_slice(ciphertext);
        match &self.algorithm {
            Algorithm::Aes(aes) => decrypt_in_place(&**aes, counter, header, body, tag),
            Algorithm::ChaCha(chacha) => decrypt_in_place(chacha, counter, header, body, tag),
        }
    }
}

/// Builds a nonce from 32 zero bits followed by the packet counter.
fn nonce(counter: u64) -> [u8; 12] {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&counter.to_le_bytes());
    nonce
}

fn encrypt_in_place<A: AeadInOut>(
    aead: &A,
    counter: u64,
    header: &[u8],
    body: &mut [u8],
) -> [u8; TAG_BYTES]
where
    Nonce<A>: From<[u8; 12]>,
    Tag<A>: Into<[u8; TAG_BYTES]>,
{
    aead.encrypt_inout_detached(&nonce(counter).into(), header, body.into())
        .expect("invariant: a packet is far below the cipher's limit")
        .into()
}

fn decrypt_in_place<A: AeadInOut>(
    aead: &A,
    counter: u64,
    header: &[u8],
    body: &mut BodyBuffer,
    tag: &[u8; TAG_BYTES],
) -> Result<(), DropReason>
where
    Nonce<A>: From<[u8; 12]>,
    Tag<A>: From<[u8; TAG_BYTES]>,
{
    let nonce = nonce(counter).into();
    aead.decrypt_inout_detached(&nonce, header, (&mut body[..]).into(), &(*tag).into())
        .map_err(|_| DropReason::BadTag)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    const SUITES: [Suite; 2] = [Suite::Aes256Gcm, Suite::ChaCha20Poly1305];

    fn cipher(suite: Suite, key: u8, sender: u8) -> Cipher {
        let key = Key::from_bytes([key; 32]);
        Cipher::derive(&key.root("mesh"), key.id(), suite, &[sender; 16])
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn w41_ciphertext_matches_golden_bytes() {
        let packets = SUITES.map(|suite| {
            let mut packet = b"headbody".to_vec();
            cipher(suite, 7, 9).encrypt(5, &mut packet, 4);
            hex(&packet)
        });
        assert_eq!(
            packets,
            [
                "6865616468ea34534d646ebe7ecbc5a7d8481b3745a2f380",
                "686561649cc5f4a5ff4f18c7473421bab4f98a25bcb390fc"
            ]
        );
    }

    #[test]
    fn w41_decryption_fails_unless_all_inputs_match() {
        for suite in SUITES {
            let mut packet = b"head".to_vec();
            packet.extend_from_slice(&[3; 1_000]);
            cipher(suite, 7, 9).encrypt(5, &mut packet, 4);
            let mut body = BodyBuffer::new();
            let decrypt = |cipher: Cipher, counter, packet: &[u8], body: &mut BodyBuffer| {
                cipher.decrypt(counter, &packet[..4], &packet[4..], body)
            };
            assert_eq!(decrypt(cipher(suite, 7, 9), 5, &packet, &mut body), Ok(()));
            assert_eq!(body[..], [3; 1_000]);
            assert_eq!(body.as_ptr() as usize % 16, 0, "body must be aligned for zero-copy reads");
            let bad = Err(DropReason::BadTag);
            assert_eq!(decrypt(cipher(suite, 7, 9), 6, &packet, &mut body), bad);
            assert_eq!(decrypt(cipher(suite, 7, 8), 5, &packet, &mut body), bad);
            assert_eq!(decrypt(cipher(suite, 8, 9), 5, &packet, &mut body), bad);
            for at in [0, 3, 4, 500, 1_003, 1_004, 1_019] {
                let mut other = packet.clone();
                other[at] ^= 1;
                assert_eq!(decrypt(cipher(suite, 7, 9), 5, &other, &mut body), bad, "byte {at}");
            }
            let short = decrypt(cipher(suite, 7, 9), 5, &packet[..19], &mut body);
            assert_eq!(short, Err(DropReason::Truncated));
        }
        let mut packet = b"headbody".to_vec();
        cipher(Suite::Aes256Gcm, 7, 9).encrypt(5, &mut packet, 4);
        let mut body = BodyBuffer::new();
        let other = cipher(Suite::ChaCha20Poly1305, 7, 9);
        assert_eq!(
            other.decrypt(5, &packet[..4], &packet[4..], &mut body),
            Err(DropReason::BadTag)
        );
    }
}
