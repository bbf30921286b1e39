//! Lets a read-only transaction learn the time that its values have left on the leader's clock.
//!
//! The request is a read of a reserved key, so that the messages keep their format. A transaction
//! that writes finds no value there.

use std::time::Duration;

use crate::txn::{Key, Op, OpResult, Value};

/// The empty key of the namespace `weft.lifetimes`.
const RESERVED: &[u8] = b"\x0eweft.lifetimes";

/// Returns the operation to put first in a transaction.
#[must_use]
pub fn request() -> Op {
    Op::Get(Key(RESERVED.into()))
}

/// Takes the result of the [`request`], and returns a time for each further operation that has read
/// an expiring value.
#[must_use]
pub fn decode(result: &OpResult) -> Option<Vec<Option<Duration>>> {
    let OpResult::Value(Some(value)) = result else { return None };
    postcard::from_bytes(&value.bytes).ok()
}

pub(crate) fn answer(
    ops: &[Op],
    results: &mut [OpResult],
    left: impl Fn(&Key) -> Option<Duration>,
) {
    if let ([Op::Get(Key(first)), rest @ ..], [result, ..]) = (ops, results)
        && **first == *RESERVED
    {
        let of_op = |op: &Op| if let Op::Get(key) = op { left(key) } else { None };
        let bytes = crate::encode(&Vec::from_iter(rest.iter().map(of_op))).into();
        *result = OpResult::Value(Some(Value { bytes, revision: 0 }));
    }
}
