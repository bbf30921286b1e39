//! The methods of [`Replicated`] that only causal namespaces support.

use weft_proto::clock::vector::VectorClock;

use super::causal::siblings_of;
use super::entry::Entry;
use super::error::ReplicatedError;
use super::handle::Replicated;
use super::resolvers::Sibling;
use crate::publish::Expected;

impl<V: Clone + Send + Sync + 'static> Replicated<V> {
    /// Returns whether the namespace is [causal](crate::replicated::ReplicatedBuilder::causal).
    #[must_use]
    pub fn is_causal(&self) -> bool {
        self.inner.merge.is_causal()
    }

    /// Returns the concurrent values of `key`, oldest first, without calling the resolver.
    ///
    /// There is one sibling unless writes conflict, and none if the key has no value.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::NotCausal`] unless the namespace is
    /// [causal](crate::replicated::ReplicatedBuilder::causal). Otherwise fails like [`get`](Self::get).
    pub fn siblings(&self, key: impl AsRef<[u8]>) -> Result<Vec<Sibling<V>>, ReplicatedError> {
        self.inner.decode_siblings(&self.causal_entries(key.as_ref())?)
    }

    /// Returns the resolved value of `key` with the merged clock of its siblings.
    ///
    /// Pass the clock to [`ReplicatedWrite::after`](crate::replicated::ReplicatedWrite::after) when you write a
    /// value that is based on this one. Unlike [`get`](Self::get), this decodes on every call.
    ///
    /// # Errors
    ///
    /// Same as [`siblings`](Self::siblings).
    pub fn get_with_clock(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<(V, VectorClock)>, ReplicatedError> {
        let entries = self.causal_entries(key.as_ref())?;
        let clock = self.inner.replica.key_id(key.as_ref()).clock_of_read(&siblings_of(&entries));
        Ok(self.inner.decode(&entries)?.map(|value| (value, clock)))
    }

    /// Rewrites the resolved value of `key`, keeping its tags and deadline. Returns `false`, and
    /// writes nothing, if the key has no value.
    ///
    /// Reads are not replicated. If readers call this method, the default resolver picks the most
    /// recently accessed of several concurrent values.
    ///
    /// # Errors
    ///
    /// Fails like [`siblings`](Self::siblings) and [`update`](Self::update).
    pub async fn touch(&self, key: impl AsRef<[u8]>) -> Result<bool, ReplicatedError> {
        let key = key.as_ref();
        let hash = self.inner.replica.publisher.hash(key).0;
        loop {
            let found = self.causal_entries(key)?;
            let Some(value) = self.inner.decode(&found)? else { return Ok(false) };
            let write = self.reset(key, &value).inherit_from(&found);
            if write.expecting(Expected::from_entries((hash, hash), &found)).run().await? {
                return Ok(true);
            }
        }
    }

    fn causal_entries(&self, key: &[u8]) -> Result<Vec<Entry>, ReplicatedError> {
        if !self.is_causal() {
            return Err(ReplicatedError::NotCausal);
        }
        self.inner.find(key)
    }
}
