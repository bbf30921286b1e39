//! Cache keys with origin labels, for applications that pass keys around as text.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// A cache key with its namespace and three origin labels.
///
/// The text form is `cluster:region:partition:namespace:key`, where only the key may contain
/// colons. The application chooses the labels, and they may be empty. Labels do not affect
/// invalidation: the namespace and key alone identify an entry, in every region.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), weft::region::InvalidFederatedKey> {
/// let key = weft::FederatedKey::new("users", "user:7")?.with_cluster("eu-1")?.with_region("eu")?;
/// assert_eq!(key.global_key(), "eu-1:eu::users:user:7");
/// assert_eq!(key.local_key(), "users:user:7");
/// assert_eq!(key.global_key().parse(), Ok(key));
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

/// The error returned when a [`FederatedKey`] cannot be built or parsed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "invalid federated key or part {0:?}: expected cluster:region:partition:namespace:key, \
     with colons allowed only in the key"
)]
pub struct InvalidFederatedKey(String);

fn part(text: &str) -> Result<String, InvalidFederatedKey> {
    if text.contains(':') { Err(InvalidFederatedKey(text.into())) } else { Ok(text.into()) }
}

impl FederatedKey {
    /// Creates a key with empty labels.
    ///
    /// # Errors
    /// Returns [`InvalidFederatedKey`] if `namespace` contains a colon.
    pub fn new(namespace: &str, key: &str) -> Result<Self, InvalidFederatedKey> {
        let [cluster, region, partition] = Default::default();
        Ok(Self { cluster, region, partition, namespace: part(namespace)?, key: key.into() })
    }

    /// Sets the cluster label.
    ///
    /// # Errors
    /// Returns [`InvalidFederatedKey`] if `cluster` contains a colon.
    pub fn with_cluster(self, cluster: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { cluster: part(cluster)?, ..self })
    }

    /// Sets the region label.
    ///
    /// # Errors
    /// Returns [`InvalidFederatedKey`] if `region` contains a colon.
    pub fn with_region(self, region: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { region: part(region)?, ..self })
    }

    /// Sets the partition label.
    ///
    /// # Errors
    /// Returns [`InvalidFederatedKey`] if `partition` contains a colon.
    pub fn with_partition(self, partition: &str) -> Result<Self, InvalidFederatedKey> {
        Ok(Self { partition: part(partition)?, ..self })
    }

    /// Returns the cluster, region and partition labels, in that order.
    #[must_use]
    pub fn labels(&self) -> [&str; 3] {
        [&self.cluster, &self.region, &self.partition]
    }

    /// Returns the namespace, which is the name of the key's cache.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Returns the key within its namespace.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the full text form, `cluster:region:partition:namespace:key`.
    #[must_use]
    pub fn global_key(&self) -> String {
        self.to_string()
    }

    /// Returns the text form without labels, `namespace:key`.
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
        fn key_round_trips_unless_label_contains_colon(parts in prop::array::uniform5("[a-f:]{0,3}")) {
            let [cluster, region, partition, namespace, key] = &parts;
            let built = FederatedKey::new(namespace, key)
                .and_then(|key| key.with_cluster(cluster)?.with_region(region)?.with_partition(partition));
            prop_assert_eq!(built.is_err(), parts[..4].concat().contains(':'));
            if let Ok(built) = built {
                prop_assert_eq!(built.global_key(), parts.join(":"));
                prop_assert_eq!(built.global_key().parse(), Ok(built));
            }
        }
    }
}
