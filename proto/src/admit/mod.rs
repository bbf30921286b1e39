//! Packet admission: authentication, sender verification and replay protection.
//!
//! A packet that decrypts proves possession of a key, but may be a replay. An unknown sender must
//! therefore echo a cookie (W-43) before its packets have any effect. After that, its packet
//! counters are checked against a replay window (W-42). Each source address must also echo a cookie
//! before it receives responses larger than its requests, which prevents amplification.
//!
//! Cookies are stateless, so a flood of unverified senders uses no memory. The numbers of senders,
//! cached ciphers and key derivations per second are bounded. Without keys, these protections are
//! off and packets have only a checksum, which anyone can forge.

mod bucket;
mod pace;
mod quarantine;
mod replay_window;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use subtle::ConstantTimeEq as _;

use crate::error::DropReason;
use crate::id::ClusterName;
use crate::key::{Key, KeyError, KeyId, Keyring, Root};
use crate::limits::{SENDER_ADDRESSES_MAX, SENDERS_MAX, STRANGERS_MAX};
use crate::time::Instant;
use crate::wire::packet::{Header, SenderId};
use crate::wire::seal::{self, BodyBuffer, Cipher, PLAIN_TAG_BYTES, Suite, TAG_BYTES};
use crate::wire::section::Cookie;

use self::pace::ChallengeLimiter;

pub(crate) use self::bucket::{Bucket, Buckets, Rate};
pub(crate) use self::quarantine::Quarantine;
pub(crate) use self::replay_window::ReplayWindow;

/// Per-address and global limits on key derivations for unverified senders. They allow a whole rack
/// to restart at once, and keep the cost of a flood below 1% of a core.
const DERIVATION_RATE_PER_ADDRESS: Rate = Rate { burst: 1_024, per_second: 128 };
const DERIVATION_RATE_GLOBAL: Rate = Rate { burst: 8_192, per_second: 4_096 };
/// Length of a cookie epoch. A cookie is valid in the epoch that issued it and in the next.
const COOKIE_EPOCH: Duration = Duration::from_secs(10);
/// Interval between scans for idle senders.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Idle time after which a sender's replay window and ciphers are freed.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// Idle time after which a sender is forgotten. It is challenged again if it returns.
const FORGET_AFTER: Duration = Duration::from_secs(60 * 60);
/// The verification status of a packet's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A verified sender at a verified address.
    Proven,
    /// A verified sender at an unverified address.
    Elsewhere,
    /// An unverified sender. The packet is authentic, but may be a replay.
    Stranger,
}

#[derive(Debug)]
struct Sender {
    window: ReplayWindow,
    /// The sender's cipher suite, which is fixed for the lifetime of its process.
    suite: Suite,
    /// One cipher for each key that the sender's packets have used since it was last idle.
    ciphers: Vec<Cipher>,
    /// Verified addresses, oldest first.
    addrs: Vec<SocketAddr>,
    last_seen: Instant,
}

impl Sender {
    /// Returns the sender's cipher for key `id`, deriving it if necessary.
    ///
    /// The cipher is cached even if the packet fails to decrypt. Forgeries therefore cost at most
    /// one derivation per key and need no rate limit, which a flood could exhaust during key
    /// rotation.
    fn cipher(&mut self, id: KeyId, derive: impl FnOnce() -> Cipher) -> &Cipher {
        let index = self.ciphers.iter().position(|cipher| cipher.id() == id).unwrap_or_else(|| {
            self.ciphers.push(derive());
            self.ciphers.len() - 1
        });
        &self.ciphers[index]
    }
}

#[derive(Debug)]
struct UnverifiedSender {
    sender: SenderId,
    cipher: Cipher,
}

/// State of a gate in an encrypted mesh.
#[derive(Debug)]
struct KeyedGate {
    local_id: SenderId,
    cluster: ClusterName,
    suite: Suite,
    keyring: Keyring,
    roots: Vec<(KeyId, Root)>,
    /// Ciphers for outgoing packets, one for each key in the keyring.
    outgoing_ciphers: Vec<Cipher>,
    senders: BTreeMap<SenderId, Sender>,
    unverified: VecDeque<UnverifiedSender>,
    derivations: Buckets,
    challenges: ChallengeLimiter,
    cookies: Root,
    /// An input to every cookie. Incremented when a sender is forgotten, so that replaying its
    /// cookie cannot verify it again.
    generation: u64,
    sweep_at: Instant,
}

/// Encrypts outgoing packets, and authenticates and admits incoming ones.
pub(crate) struct Gate(Option<Box<KeyedGate>>);

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.0.as_ref().map(|keyed| &keyed.keyring);
        f.debug_tuple("Gate").field(&keys).finish()
    }
}

impl Gate {
    /// Creates the gate for the sender `local_id`. With an empty keyring, packets are unencrypted.
    #[must_use]
    pub(crate) fn new(
        local_id: SenderId,
        cluster: &ClusterName,
        suite: Suite,
        keyring: Keyring,
    ) -> Self {
        let Some(first) = keyring.sealing() else { return Self(None) };
        let root = first.root(cluster.as_str());
        let cookies = root.child(&[b"cookies ", &local_id[..]].concat());
        let seed = |purpose: &[u8]| {
            let mut seed = [0; 8];
            cookies.derive(purpose, &mut seed);
            u64::from_le_bytes(seed)
        };
        let derivations =
            Buckets::new(DERIVATION_RATE_PER_ADDRESS, DERIVATION_RATE_GLOBAL, seed(b"buckets"));
        let challenges = ChallengeLimiter::new(seed(b"challenges"));
        let root_for = |id| keyring.find(id).map(|key| (id, key.root(cluster.as_str())));
        let roots: Vec<_> = keyring.ids().filter_map(root_for).collect();
        Self(Some(Box::new(KeyedGate {
            local_id,
            cluster: cluster.clone(),
            suite,
            outgoing_ciphers: roots
                .iter()
                .map(|(id, root)| Cipher::derive(root, *id, suite, &local_id))
                .collect(),
            roots,
            senders: BTreeMap::new(),
            unverified: VecDeque::new(),
            derivations,
            challenges,
            cookies,
            generation: 0,
            sweep_at: Instant::ZERO,
            keyring,
        })))
    }

    /// Returns the length of the tag or checksum that follows the body, in bytes.
    #[must_use]
    pub(crate) const fn overhead(&self) -> usize {
        if self.0.is_some() { TAG_BYTES } else { PLAIN_TAG_BYTES }
    }

    /// Returns the suite and key ID for a packet header, both 0 without keys. Selects `wanted` if
    /// it is in the keyring, and otherwise the primary key.
    #[must_use]
    pub(crate) fn method(&self, wanted: Option<KeyId>) -> (u8, u32) {
        let Some(keyed) = &self.0 else { return (0, 0) };
        let id = wanted.filter(|id| keyed.keyring.find(*id).is_some());
        let id = id.or_else(|| keyed.keyring.sealing().map(Key::id));
        (keyed.suite as u8, id.map_or(0, KeyId::number))
    }

    /// Encrypts or checksums a packet in place. `packet[..body_offset]` is the encoded header, and
    /// the rest is the body.
    pub(crate) fn seal(&self, header: &Header, packet: &mut Vec<u8>, body_offset: usize) {
        let Some(keyed) = &self.0 else { return seal::seal_plain(packet, body_offset) };
        let cipher =
            keyed.outgoing_ciphers.iter().find(|cipher| cipher.id().number() == header.key_id);
        cipher.expect("invariant: `method` returns a key in the keyring").encrypt(
            header.counter,
            packet,
            body_offset,
        );
    }

    /// Verifies and decrypts `payload` into `body`. `header_bytes` is the encoded header.
    ///
    /// # Errors
    /// Returns [`DropReason::UnknownKey`], [`DropReason::Truncated`], [`DropReason::Replayed`],
    /// [`DropReason::Throttled`] or [`DropReason::BadTag`]. `body` must then be ignored.
    pub(crate) fn open(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: &Header,
        header_bytes: &[u8],
        payload: &[u8],
        body: &mut BodyBuffer,
    ) -> Result<Standing, DropReason> {
        match &mut self.0 {
            Some(keyed) => keyed.decrypt(now, from, header, header_bytes, payload, body),
            None if header.key_id != 0 => Err(DropReason::UnknownKey),
            None => seal::open_plain(header_bytes, payload, body).map(|()| Standing::Proven),
        }
    }

    /// Returns whether `payload` verifies under `header` with any suite and key that this gate
    /// accepts in place of the header's own. Admits nothing, and overwrites `scratch`.
    pub(crate) fn verifies_with_any_key(
        &self,
        header: Header,
        payload: &[u8],
        scratch: &mut BodyBuffer,
    ) -> bool {
        let encode = |suite, key_id| {
            let mut bytes = Vec::new();
            Header { suite, key_id, ..header }.encode(&mut bytes);
            bytes
        };
        let Some(keyed) = &self.0 else {
            return seal::open_plain(&encode(0, 0), payload, scratch).is_ok();
        };
        keyed.roots.iter().any(|(id, root)| {
            [Suite::Aes256Gcm, Suite::ChaCha20Poly1305].into_iter().any(|suite| {
                let cipher = Cipher::derive(root, *id, suite, &header.sender);
                let bytes = encode(suite as u8, id.number());
                cipher.decrypt(header.counter, &bytes, payload, scratch).is_ok()
            })
        })
    }

    /// Returns the cookie for `sender` at `from`, or `None` if one was sent too recently.
    pub(crate) fn challenge(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: &SenderId,
    ) -> Option<Cookie> {
        self.0.as_mut()?.challenge(now, from, sender)
    }

    /// Checks an echoed cookie. If it is valid, marks the packet's sender and address as verified
    /// and returns `true`.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: &Header,
        cookie: &Cookie,
    ) -> bool {
        self.0.as_mut().is_some_and(|keyed| keyed.admit(now, from, header, cookie))
    }

    /// Returns the keyring, or `None` if the mesh is unencrypted.
    #[must_use]
    pub(crate) fn ring(&self) -> Option<&Keyring> {
        self.0.as_ref().map(|keyed| &keyed.keyring)
    }

    /// Returns the cipher suite for outgoing packets, or `None` if the mesh is unencrypted.
    #[must_use]
    pub(crate) fn suite(&self) -> Option<Suite> {
        self.0.as_ref().map(|keyed| keyed.suite)
    }

    /// Adds a key to the keyring.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the key cannot be added. The keyring is unchanged.
    pub(crate) fn add_key(&mut self, key: Key) -> Result<(), KeyError> {
        let keyed = self.0.as_mut().ok_or(KeyError::NoKeys)?;
        let root = key.root(keyed.cluster.as_str());
        let id = key.id();
        keyed.keyring.add(key)?;
        keyed.outgoing_ciphers.push(Cipher::derive(&root, id, keyed.suite, &keyed.local_id));
        keyed.roots.push((id, root));
        Ok(())
    }

    /// Makes a key the primary key. The caller must ensure that all peers have it.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the key is not in the keyring. The keyring is unchanged.
    pub(crate) fn use_key(&mut self, id: KeyId) -> Result<(), KeyError> {
        let keyed = self.0.as_mut().ok_or(KeyError::NoKeys)?;
        keyed.keyring.use_key(id)
    }

    /// Removes a key from the keyring.
    ///
    /// # Errors
    /// Returns [`KeyError`] if the key is absent or primary. The keyring is unchanged.
    pub(crate) fn drop_key(&mut self, id: KeyId) -> Result<(), KeyError> {
        let keyed = self.0.as_mut().ok_or(KeyError::NoKeys)?;
        keyed.keyring.drop_key(id)?;
        keyed.roots.retain(|(root, _)| *root != id);
        keyed.outgoing_ciphers.retain(|cipher| cipher.id() != id);
        keyed.unverified.retain(|entry| entry.cipher.id() != id);
        for sender in keyed.senders.values_mut() {
            sender.ciphers.retain(|cipher| cipher.id() != id);
        }
        Ok(())
    }

    /// Returns the number of verified senders.
    #[must_use]
    pub(crate) fn senders(&self) -> usize {
        self.0.as_ref().map_or(0, |keyed| keyed.senders.len())
    }

    /// Returns the memory used by replay windows, in bytes. Idle senders use none.
    #[must_use]
    pub(crate) fn window_bytes(&self) -> usize {
        let keyed = self.0.iter();
        keyed.flat_map(|keyed| keyed.senders.values()).map(|sender| sender.window.bytes()).sum()
    }

    /// Panics if a limit is exceeded. For tests and simulators.
    pub(crate) fn check_invariants(&self) {
        let Some(keyed) = &self.0 else { return };
        assert!(keyed.senders.len() <= SENDERS_MAX && keyed.unverified.len() <= STRANGERS_MAX);
        for sender in keyed.senders.values() {
            assert!(sender.ciphers.len() <= keyed.roots.len());
            assert!((1..=SENDER_ADDRESSES_MAX).contains(&sender.addrs.len()));
        }
        assert_eq!(keyed.roots.len(), keyed.keyring.ids().count());
        assert!(
            keyed.roots.iter().map(|(id, _)| *id).eq(keyed.outgoing_ciphers.iter().map(Cipher::id))
        );
    }
}

impl KeyedGate {
    fn root(&self, id: KeyId) -> Option<&Root> {
        self.roots.iter().find(|(key_id, _)| *key_id == id).map(|(_, root)| root)
    }

    fn decrypt(
        &mut self,
        now: Instant,
        from: SocketAddr,
        header: &Header,
        header_bytes: &[u8],
        payload: &[u8],
        body: &mut BodyBuffer,
    ) -> Result<Standing, DropReason> {
        if payload.len() < TAG_BYTES {
            return Err(DropReason::Truncated);
        }
        self.sweep(now);
        let known = self.senders.get_mut(&header.sender);
        if known.as_ref().is_some_and(|sender| !sender.window.is_new(header.counter)) {
            return Err(DropReason::Replayed);
        }
        let (Some(id), Some(suite)) = (KeyId::new(header.key_id), Suite::from_wire(header.suite))
        else {
            return Err(DropReason::UnknownKey);
        };
        let root = self.roots.iter().find(|(key_id, _)| *key_id == id).map(|(_, root)| root);
        let root = root.ok_or(DropReason::UnknownKey)?;
        let Some(sender) = known else {
            return self.open_unverified(now, from.ip(), header, (id, suite), |cipher| {
                cipher.decrypt(header.counter, header_bytes, payload, body)
            });
        };
        if sender.suite != suite {
            return Err(DropReason::BadTag);
        }
        let cipher = sender.cipher(id, || Cipher::derive(root, id, suite, &header.sender));
        cipher.decrypt(header.counter, header_bytes, payload, body)?;
        sender.window.mark(header.counter);
        sender.last_seen = now;
        let is_verified = sender.addrs.contains(&from);
        Ok(if is_verified { Standing::Proven } else { Standing::Elsewhere })
    }

    /// Decrypts a packet from an unverified sender with its cached cipher. If there is none,
    /// derives one, subject to the rate limit, and caches it if decryption succeeds.
    fn open_unverified(
        &mut self,
        now: Instant,
        from: IpAddr,
        header: &Header,
        (id, suite): (KeyId, Suite),
        decrypt: impl FnOnce(&Cipher) -> Result<(), DropReason>,
    ) -> Result<Standing, DropReason> {
        let cached = self.unverified.iter().find(|entry| {
            let UnverifiedSender { sender, cipher, .. } = entry;
            *sender == header.sender && cipher.id() == id && cipher.suite() == suite
        });
        if let Some(entry) = cached {
            decrypt(&entry.cipher)?;
        } else {
            if !self.derivations.take(now, from) {
                return Err(DropReason::Throttled);
            }
            let root = self.root(id).ok_or(DropReason::UnknownKey)?;
            let cipher = Cipher::derive(root, id, suite, &header.sender);
            decrypt(&cipher)?;
            self.cache_unverified(header.sender, cipher);
        }
        Ok(Standing::Stranger)
    }

    /// Caches an unverified sender's cipher until it echoes its cookie. Evicts the oldest entry if
    /// the cache is full.
    fn cache_unverified(&mut self, sender: SenderId, cipher: Cipher) {
        self.unverified.retain(|entry| entry.sender != sender);
        if self.unverified.len() >= STRANGERS_MAX {
            self.unverified.pop_front();
        }
        self.unverified.push_back(UnverifiedSender { sender, cipher });
    }

    fn challenge(&mut self, now: Instant, from: SocketAddr, sender: &SenderId) -> Option<Cookie> {
        // Only compute cookies for senders that have sent an authentic packet.
        let is_authentic = self.senders.contains_key(sender)
            || self.unverified.iter().any(|entry| entry.sender == *sender);
        let is_due = is_authentic && self.challenges.try_acquire(now, from, sender);
        is_due.then(|| self.cookie(epoch(now), from, sender))
    }

    fn cookie(&self, epoch: u64, from: SocketAddr, sender: &SenderId) -> Cookie {
        let mut info = Vec::with_capacity(64);
        info.extend_from_slice(b"cookie ");
        info.extend_from_slice(&epoch.to_le_bytes());
        info.extend_from_slice(&self.generation.to_le_bytes());
        info.extend_from_slice(sender);
        info.extend_from_slice(&from.port().to_le_bytes());
        match from.ip() {
            IpAddr::V4(ip) => info.extend_from_slice(&ip.octets()),
            IpAddr::V6(ip) => info.extend_from_slice(&ip.octets()),
        }
        let mut cookie = Cookie::default();
        self.cookies.derive(&info, &mut cookie);
        cookie
    }

    fn admit(&mut self, now: Instant, from: SocketAddr, header: &Header, cookie: &Cookie) -> bool {
        let epochs = [epoch(now), epoch(now).wrapping_sub(1)];
        let is_valid = epochs
            .into_iter()
            .any(|epoch| self.cookie(epoch, from, &header.sender).ct_eq(cookie).into());
        if !is_valid {
            return false;
        }
        if let Some(sender) = self.senders.get_mut(&header.sender) {
            if !sender.addrs.contains(&from) {
                if sender.addrs.len() >= SENDER_ADDRESSES_MAX {
                    sender.addrs.remove(0);
                }
                sender.addrs.push(from);
            }
            return true;
        }
        // The packet that carried the cookie was authenticated, so its suite is the sender's.
        let Some(suite) = Suite::from_wire(header.suite) else { return false };
        if self.senders.len() >= SENDERS_MAX {
            let oldest = self.senders.iter().min_by_key(|(_, sender)| sender.last_seen);
            if let Some(oldest) = oldest.map(|(id, _)| *id) {
                self.senders.remove(&oldest);
                self.generation += 1;
            }
        }
        let index = self.unverified.iter().position(|entry| entry.sender == header.sender);
        let entry = index.and_then(|index| self.unverified.remove(index));
        let sender = Sender {
            // Any packet with an earlier counter may be a replay.
            window: ReplayWindow::after(header.counter),
            suite,
            ciphers: entry.map(|entry| entry.cipher).into_iter().collect(),
            addrs: vec![from],
            last_seen: now,
        };
        self.senders.insert(header.sender, sender);
        true
    }

    fn sweep(&mut self, now: Instant) {
        if now < self.sweep_at {
            return;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        let before = self.senders.len();
        self.senders.retain(|_, sender| now < sender.last_seen + FORGET_AFTER);
        self.generation += u64::from(self.senders.len() < before);
        for sender in self.senders.values_mut().filter(|s| s.last_seen + IDLE_AFTER <= now) {
            sender.window.shrink();
            sender.ciphers = Vec::new();
        }
    }
}

/// Returns the cookie epoch that contains `now`.
const fn epoch(now: Instant) -> u64 {
    now.as_nanos() / (COOKIE_EPOCH.as_nanos() as u64)
}
