//! Keys that say where they are from, for programs that pass them around as text.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// A key and its namespace, with three labels that say where it is from: `cluster:region:partition:namespace:key`.
///
/// The labels are the application's, and may be empty. Only namespace and key say what is invalidated: they mean the same in all regions.
///
/// ```
/// # fn main() -> Result<(), weft::InvalidFederatedKey> {
/// let ann = weft::FederatedKey::new("users", "user:7")?.with_cluster("eu-1")?.with_region("eu")?;
/// assert_eq!(ann.global_key(), "eu-1:eu::users:user:7");
/// assert_eq!(ann.local_key(), "users:user:7");
/// assert_eq!(ann.global_key().parse(), Ok(ann));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FederatedKey {
    cluster: String,
    region: String,
    partition: String,
    namespace: String,
    key: String,
}

/// It could not be read back as a [`FederatedKey`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{0:?} does not fit cluster:region:partition:namespace:key, where only the key may have colons"
)]
pub struct InvalidFederatedKey(String);

fn part(text: &str) -> Result<String, InvalidFederatedKey> {
    if text.contains(':') { Err(InvalidFederatedKey(text.into())) } else { Ok(text.into()) }
}

impl FederatedKey {
    /// Without labels.
    ///
    /// # Errors
    /// When the namespace has a colon.
    pub fn new(namespace: &str, key: &str) -> Result<Self, InvalidFederatedKey> {
        let [cluster, region, partition] = Default::default();
        Ok(Self { cluster, region, partition, namespace: part(namespace)?, key: key.into() })
    }

    /// The same key, of another cluster.
    ///
    /// # Errors
    /// When that has a colon.
    pub fn with_cluster(self, cluster: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { cluster: part(cluster)?, ..self })
    }

    /// The same key, of another region.
    ///
    /// # Errors
    /// When that has a colon.
    pub fn with_region(self, region: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { region: part(region)?, ..self })
    }

    /// The same key, of another partition.
    ///
    /// # Errors
    /// When that has a colon.
    pub fn with_partition(self, partition: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { partition: part(partition)?, ..self })
    }

    /// Cluster, region and partition.
    #[must_use]
    pub fn labels(&self) -> [&str; 3] {
        [&self.cluster, &self.region, &self.partition]
    }

    /// The name of its cache.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The key in that cache.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// All five parts.
    #[must_use]
    pub fn global_key(&self) -> String {
        self.to_string()
    }

    /// `namespace:key`.
    #[must_use]
    pub fn local_key(&self) -> String {
        format!("{}:{}", self.namespace, self.key)
    }
}

impl fmt::Display for FederatedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, region, partition, namespace, key } = self;
        write!(f, "{cluster}:{region}:{partition}:{namespace}:{key}")
    }
}

impl FromStr for FederatedKey {
    type Err = InvalidFederatedKey;

    fn from_str(text: &str) -> Result<Self, InvalidFederatedKey> {
        let parts: Vec<String> = text.splitn(5, ':').map(Into::into).collect();
        let [cluster, region, partition, namespace, key] =
            parts.try_into().map_err(|_| InvalidFederatedKey(text.into()))?;
        Ok(Self { cluster, region, partition, namespace, key })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_is_refused_or_read_back(parts in prop::array::uniform5("[a-f:]{0,3}")) {
            let [cluster, region, partition, namespace, key] = &parts;
            let made = FederatedKey::new(namespace, key)
                .and_then(|key| key.with_cluster(cluster)?.with_region(region)?.with_partition(partition));
            prop_assert_eq!(made.is_err(), parts[..4].concat().contains(':'));
            if let Ok(made) = made {
                prop_assert_eq!(made.global_key(), parts.join(":"));
                prop_assert_eq!(made.global_key().parse(), Ok(made));
            }
        }
    }
}
