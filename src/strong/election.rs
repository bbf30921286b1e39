//! Leader election among application processes, as a lock with a value.

use std::time::Duration;

use weft_strong::{Error, Holder, Query, Reply, Request};

use super::client::{Client, unexpected_reply};
use super::lock::{Lock, LockGuard};

/// An election, created by [`Mesh::election`](crate::Mesh::election).
///
/// It is the [lock](Lock) of the same name: the holder is the leader, and the waiters succeed it in
/// order. Any peer can observe it without campaigning.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let election = mesh.election("scheduler");
/// let mut observer = election.observe();
/// assert_eq!(observer.next().await?, None);
///
/// let leadership = election.campaign("10.0.0.7:8080").await?;
/// assert_eq!(observer.next().await?.map(|leader| leader.value), Some("10.0.0.7:8080".into()));
/// leadership.release().await?;
/// assert_eq!(election.leader().await?, None);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "call `campaign`, `leader` or `observe`"]
pub struct Election(Lock);

/// Reports the changes of an election's leader. Created by [`Election::observe`].
#[derive(Debug)]
#[must_use = "call `next` to get the leader"]
pub struct Observer {
    election: Election,
    /// The token that was reported last. Zero stands for no leader.
    reported: Option<u64>,
}

impl Client {
    /// Returns the election `name`, like [`Mesh::election`](crate::Mesh::election).
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election(self.lock(name))
    }
}

impl Election {
    /// Sets how long a leadership lasts after its last renewal. See [`Lock::ttl`].
    pub fn ttl(self, ttl: Duration) -> Self {
        Self(self.0.ttl(ttl))
    }

    /// Sets how long a call is retried before it fails. Defaults to 5 seconds. It does not limit
    /// the wait for the leadership or for a change.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }

    /// Waits until this process is the leader. Observers then see `value`, such as its address.
    /// Release or drop the guard to resign.
    ///
    /// # Errors
    ///
    /// Fails like [`Lock::acquire`].
    pub async fn campaign(&self, value: impl AsRef<[u8]>) -> Result<LockGuard, Error> {
        self.0.clone().value(value).acquire().await
    }

    /// Returns the current leader, if there is one. The read is linearizable.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the name is empty or too long, or another [`Error`] if the
    /// group cannot be reached.
    pub async fn leader(&self) -> Result<Option<Holder>, Error> {
        self.query(None).await
    }

    /// Returns an observer of the leader.
    pub fn observe(&self) -> Observer {
        Observer { election: self.clone(), reported: None }
    }

    async fn query(&self, after: Option<u64>) -> Result<Option<Holder>, Error> {
        let Lock { client, spec, timeout } = &self.0;
        spec.validate()?;
        let query = Query::Lock { name: spec.name.clone(), after };
        match client.call(Request::Query(query), *timeout).await? {
            Reply::Lock(holder, _) => Ok(holder),
            _ => Err(unexpected_reply()),
        }
    }
}

impl Observer {
    /// Returns the current leader on the first call, and afterwards waits for a change. `None`
    /// means that there is no leader. A leadership that ends before it is reported is skipped.
    ///
    /// Dropping the future loses no change.
    ///
    /// # Errors
    ///
    /// Fails like [`Election::leader`]. The observer remains usable.
    pub async fn next(&mut self) -> Result<Option<Holder>, Error> {
        loop {
            let leader = match self.election.query(self.reported).await {
                // A poll also times out if nothing changes. A plain read tells the cases apart.
                Err(Error::Unavailable(_)) if self.reported.is_some() => {
                    self.election.leader().await
                }
                result => result,
            }?;
            let token = leader.as_ref().map_or(0, |leader| leader.token);
            if self.reported.replace(token) != Some(token) {
                return Ok(leader);
            }
        }
    }
}
