//! Typed transactions on the keys of one namespace.

use std::time::Duration;

use weft_strong::{self as raw, Bytes, Error, Expiry};

use super::client::unexpected_reply;
use super::lock::LockGuard;
use super::values::{Strong, Versioned};

/// A condition of a [`Txn`].
#[derive(Debug)]
pub struct Compare<'a, V>(Condition<'a, V>);

#[derive(Debug)]
enum Condition<'a, V> {
    Revision(Vec<u8>, u64),
    Value(Vec<u8>, &'a V),
    Holds(Bytes, u64),
    /// The group cannot check this, and the token could match one of its own by chance.
    HoldsExternal,
}

/// An operation of a [`Txn`]. It sees the effects of the operations before it.
#[derive(Debug)]
pub struct Op<'a, V> {
    /// The key or the prefix.
    key: Vec<u8>,
    action: Action<'a, V>,
}

#[derive(Debug)]
enum Action<'a, V> {
    Get,
    Put(&'a V, Expiry),
    Delete,
    Scan { after: Option<Vec<u8>>, limit: u32 },
    DeletePrefix,
}

/// A strictly serializable transaction, created by [`Strong::txn`].
///
/// It checks its conditions and runs one of its two branches atomically. It can have 128 conditions
/// and 128 operations in each branch. Each method adds to what earlier calls have set.
///
/// # Examples
///
/// ```
/// use weft::strong::{Compare, Op};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("bank").start().await?;
/// let accounts = mesh.strong::<u64>("accounts", weft::Raw).build()?;
/// let revision = accounts.put("ann", &100).await?;
///
/// let transfer = accounts
///     .txn()
///     .when([Compare::revision("ann", revision), Compare::absent("bob")])
///     .and_then([Op::put("ann", &70), Op::put("bob", &30)])
///     .or_else([Op::get("ann"), Op::get("bob")]);
/// assert!(transfer.commit().await?.succeeded);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Txn<V> {
    strong: Strong<V>,
    /// The request so far, or the first error in building it.
    request: Result<raw::Txn, Error>,
}

/// The result of a [`Txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnResult<V> {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The group's revision after the transaction, which is also that of the values it wrote.
    pub revision: u64,
    /// One result for each operation of the branch that ran.
    pub results: Vec<OpResult<V>>,
}

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResult<V> {
    /// The key's value, if it has one.
    Value(Option<Versioned<V>>),
    /// The value was written.
    Written,
    /// The number of keys that were deleted.
    Deleted(u64),
    /// Keys in order with their values, and whether further keys have the prefix.
    Page(Vec<(Vec<u8>, Versioned<V>)>, bool),
    /// A value was read but could not be decoded. The other operations have still taken effect.
    Undecodable(Error),
}

impl<'a, V> Compare<'a, V> {
    /// Requires that `key` was last written at `revision`. Zero stands for a key without a value.
    pub fn revision(key: impl AsRef<[u8]>, revision: u64) -> Self {
        Self(Condition::Revision(key.as_ref().to_vec(), revision))
    }

    /// Requires that `key` has no value.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::revision(key, 0)
    }

    /// Requires that `key` has `value`. The encoded bytes are compared.
    pub fn value(key: impl AsRef<[u8]>, value: &'a V) -> Self {
        Self(Condition::Value(key.as_ref().to_vec(), value))
    }

    /// Requires that the guard still holds its lock. The group checks this, so it also excludes a
    /// holder that was paused beyond its time to live.
    ///
    /// With the guard of a lock on Redis or NATS, the transaction fails with [`Error::Invalid`].
    #[must_use]
    pub fn holds(guard: &LockGuard) -> Self {
        if guard.is_external() {
            return Self(Condition::HoldsExternal);
        }
        Self(Condition::Holds(Bytes::copy_from_slice(guard.name()), guard.token()))
    }
}

impl<'a, V> Op<'a, V> {
    /// Reads `key`. The result is [`OpResult::Value`].
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new(key, Action::Get)
    }

    /// Sets `key` to `value`. The result is [`OpResult::Written`].
    pub fn put(key: impl AsRef<[u8]>, value: &'a V) -> Self {
        Self::new(key, Action::Put(value, Expiry::Never))
    }

    /// Like [`put`](Self::put), but the leader deletes the value after `ttl`, rounded up to
    /// milliseconds. The value can outlive that time, but never expires earlier.
    pub fn put_with_ttl(key: impl AsRef<[u8]>, value: &'a V, ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self::new(key, Action::Put(value, Expiry::AfterMs(ttl_ms)))
    }

    /// Deletes `key`. The result is [`OpResult::Deleted`].
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new(key, Action::Delete)
    }

    /// Lists up to `limit` keys that start with `prefix`. To get the next page, pass the last key
    /// as `after`. The result is [`OpResult::Page`].
    pub fn scan(prefix: impl AsRef<[u8]>, after: Option<&[u8]>, limit: u32) -> Self {
        Self::new(prefix, Action::Scan { after: after.map(<[u8]>::to_vec), limit })
    }

    /// Deletes the keys that start with `prefix`, at most 10,000 in one transaction. The result is
    /// [`OpResult::Deleted`].
    pub fn delete_prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new(prefix, Action::DeletePrefix)
    }

    fn new(key: impl AsRef<[u8]>, action: Action<'a, V>) -> Self {
        Self { key: key.as_ref().to_vec(), action }
    }
}

impl<V: Clone + Send + Sync + 'static> Strong<V> {
    /// Starts a transaction on the keys of this namespace.
    pub fn txn(&self) -> Txn<V> {
        Txn { strong: self.clone(), request: Ok(raw::Txn::default()) }
    }

    fn encode_compare(&self, compare: Compare<'_, V>) -> Result<raw::Compare, Error> {
        Ok(match compare.0 {
            Condition::Revision(key, revision) => raw::Compare::Revision(self.key(&key)?, revision),
            Condition::Value(key, value) => {
                raw::Compare::Value(self.key(&key)?, self.encode(value)?)
            }
            Condition::Holds(name, token) => raw::Compare::Holds(name, token),
            Condition::HoldsExternal => {
                let problem = "the group cannot check a lock on another server; use Mesh::lock, \
                               or store and compare the guard's token";
                return Err(Error::Invalid(problem.to_owned()));
            }
        })
    }

    fn encode_op(&self, op: Op<'_, V>) -> Result<raw::Op, Error> {
        let key = self.key(&op.key)?;
        Ok(match op.action {
            Action::Get => raw::Op::Get(key),
            Action::Put(value, expiry) => raw::Op::Put(key, self.encode(value)?, expiry),
            Action::Delete => raw::Op::Delete(key),
            Action::Scan { after, limit } => {
                let after = after.map(|after| self.key(&after)).transpose()?;
                raw::Op::Scan { prefix: key, after, limit, with_values: true }
            }
            Action::DeletePrefix => raw::Op::DeletePrefix(key),
        })
    }

    fn decode_result(&self, result: raw::OpResult) -> Result<OpResult<V>, Error> {
        Ok(match result {
            raw::OpResult::Value(stored) => {
                OpResult::Value(stored.map(|stored| self.decode(&stored)).transpose()?)
            }
            raw::OpResult::Written => OpResult::Written,
            raw::OpResult::Deleted(count) => OpResult::Deleted(count),
            raw::OpResult::Page(page, has_more) => {
                let entries =
                    page.iter().map(|(key, stored)| Ok((key.key().to_vec(), self.decode(stored)?)));
                OpResult::Page(entries.collect::<Result<_, Error>>()?, has_more)
            }
            _ => return Err(unexpected_reply()),
        })
    }
}

impl<V: Clone + Send + Sync + 'static> Txn<V> {
    /// Adds conditions. A transaction without any succeeds.
    pub fn when<'a>(self, conditions: impl IntoIterator<Item = Compare<'a, V>>) -> Self {
        self.extend(|txn| &mut txn.when, conditions, Strong::encode_compare)
    }

    /// Adds operations that run if all conditions hold.
    pub fn and_then<'a>(self, ops: impl IntoIterator<Item = Op<'a, V>>) -> Self {
        self.extend(|txn| &mut txn.then, ops, Strong::encode_op)
    }

    /// Adds operations that run if a condition does not hold.
    pub fn or_else<'a>(self, ops: impl IntoIterator<Item = Op<'a, V>>) -> Self {
        self.extend(|txn| &mut txn.otherwise, ops, Strong::encode_op)
    }

    /// Runs the transaction. A condition that does not hold is not an error: see
    /// [`TxnResult::succeeded`].
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the transaction exceeds a limit, [`Error::Codec`] if a value
    /// cannot be encoded, or an error described in the [module](super#errors-and-cancellation).
    pub async fn commit(self) -> Result<TxnResult<V>, Error> {
        let Self { strong, request } = self;
        let raw::TxnResult { succeeded, revision, results } = strong.run(request?).await?;
        let decode = |result| strong.decode_result(result).unwrap_or_else(OpResult::Undecodable);
        Ok(TxnResult { succeeded, revision, results: results.into_iter().map(decode).collect() })
    }

    fn extend<T, R>(
        self,
        list: fn(&mut raw::Txn) -> &mut Vec<R>,
        items: impl IntoIterator<Item = T>,
        encode: impl Fn(&Strong<V>, T) -> Result<R, Error>,
    ) -> Self {
        let Self { strong, request } = self;
        let request = request.and_then(|mut request| {
            for item in items {
                list(&mut request).push(encode(&strong, item)?);
            }
            Ok(request)
        });
        Self { strong, request }
    }
}
