//! Encryption key generation and online key rotation.

use weft_proto::key::{Key, KeyError, KeyId};
use weft_proto::node::KeyRefusal;

use super::Mesh;
use crate::run::{StartError, random_bytes};
use crate::station::KeyCommand;

/// An error from changing the keyring of a running peer. The keyring is left unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeysError {
    /// The change is invalid, or a live peer lacks the key or still uses it. The error names the
    /// key and the peers concerned.
    #[error(transparent)]
    Refused(#[from] KeyRefusal),
    /// The peer has left the mesh.
    #[error("cannot change the keyring: this peer has left the mesh")]
    Left,
}

/// Generates a random encryption key for [`MeshBuilder::key`](super::MeshBuilder::key).
///
/// # Errors
///
/// Returns [`StartError::Random`] if the operating system's random number generator fails.
#[doc(alias = "generate_key")]
pub fn new_key() -> Result<Key, StartError> {
    Ok(Key::from_bytes(random_bytes()?))
}

impl Mesh {
    /// Adds `key` to this peer's keyring, so that it accepts packets encrypted with that key.
    ///
    /// The other peers learn that this peer accepts the key; the key itself is not sent. The change
    /// lasts until the process exits.
    ///
    /// To rotate a mesh's key, complete each step on every peer before starting the next:
    ///
    /// 1. Add the new key with `add_key`.
    /// 2. Switch to it with [`use_key`](Mesh::use_key).
    /// 3. Remove the old key with [`drop_key`](Mesh::drop_key).
    ///
    /// # Errors
    ///
    /// Returns a [`KeysError`] if the mesh is not encrypted, the keyring is full (four keys) or
    /// already contains the key, or the peer has left the mesh.
    pub async fn add_key(&self, key: Key) -> Result<(), KeysError> {
        self.change_keys(KeyCommand::Add(key)).await
    }

    /// Makes `id` the key that encrypts this peer's outgoing packets.
    ///
    /// The change is made only if every live peer confirms within two seconds that it accepts the
    /// key. See [`add_key`](Mesh::add_key) for the rotation procedure.
    ///
    /// # Errors
    ///
    /// Returns a [`KeysError`] if the key is not in the keyring, this peer has left the mesh or
    /// some peers did not confirm. The error names those peers.
    pub async fn use_key(&self, id: KeyId) -> Result<(), KeysError> {
        self.change_keys(KeyCommand::Use(id)).await
    }

    /// Removes the key `id` from this peer's keyring.
    ///
    /// The change is made only if every live peer confirms within two seconds that it encrypts with
    /// a different key. See [`add_key`](Mesh::add_key) for the rotation procedure.
    ///
    /// # Errors
    ///
    /// Returns a [`KeysError`] if the key is unknown or in use here, this peer has left the mesh or
    /// some peers did not confirm. The error names those peers.
    pub async fn drop_key(&self, id: KeyId) -> Result<(), KeysError> {
        self.change_keys(KeyCommand::Drop(id)).await
    }

    async fn change_keys(&self, command: KeyCommand) -> Result<(), KeysError> {
        let Some(running) = &self.inner.running else {
            return Err(KeyRefusal::Key(KeyError::NoKeys).into());
        };
        running.change_keys(command).await.map_or(Err(KeysError::Left), |outcome| Ok(outcome?))
    }
}
