//! Reads of causal namespaces, and the clocks that requests to them carry.

use std::time::SystemTime;

use axum::http::StatusCode;
use weft::text::excerpt;
use weft::{Replicated, Sibling, VectorClock};

use super::error::ApiError;
use super::params::text_or_hex;
use super::state::Conflicts;
use super::types::SiblingRow;

/// The siblings of a key, oldest first.
///
/// The value and the clock of a response come from one read. A clock from a later read could cover
/// a write that the client has not seen, and the client would then overwrite it.
pub(super) struct Siblings(pub(super) Vec<Sibling<Vec<u8>>>);

impl Siblings {
    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the clock that covers every sibling. It is the empty clock for a missing key.
    pub(super) fn clock(&self) -> String {
        let mut clock = VectorClock::new();
        self.0.iter().for_each(|sibling| clock.merge(&sibling.clock));
        clock.to_string()
    }

    /// Returns the key's value, unless it takes an application's resolver to compute it.
    ///
    /// That is an error status, so that a client that knows no siblings cannot read it as a value.
    pub(super) fn resolve(mut self, conflicts: &Conflicts) -> Result<Option<Vec<u8>>, ApiError> {
        match conflicts {
            _ if self.len() < 2 => Ok(self.0.pop().map(|sibling| sibling.value)),
            Conflicts::Resolver(name) => {
                let (count, name) = (self.len(), excerpt(name));
                let message = format!(
                    "the key has {count} concurrent values, and the agent cannot run the resolver \
                     {name}; list them with `weft get --siblings` or GET /v1/values/siblings"
                );
                Err(ApiError::new(StatusCode::CONFLICT, message))
            }
            _ => Ok(Some(weft::resolvers::last_writer_wins(self.0))),
        }
    }

    pub(super) fn into_rows(self) -> Vec<SiblingRow> {
        let row = |sibling: Sibling<Vec<u8>>| {
            let (value, value_hex) = text_or_hex(sibling.value);
            let time = sibling.written_at.duration_since(SystemTime::UNIX_EPOCH);
            let written_at_ms = time.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX);
            let (clock, region) = (sibling.clock.to_string(), sibling.region);
            SiblingRow { value, value_hex, clock, written_at_ms, region }
        };
        self.0.into_iter().map(row).collect()
    }
}

/// Fails with 400 unless the namespace is causal.
pub(super) fn check_causal(replica: &Replicated<Vec<u8>>) -> Result<(), ApiError> {
    if replica.is_causal() {
        return Ok(());
    }
    let name = replica.namespace();
    Err(ApiError::bad_request(format!(
        "the namespace {name} is not causal, so its values have no clocks or siblings; a causal \
         namespace is declared on every replica, as in --replicated '{name} causal'"
    )))
}

/// Parses the `after` field of a write to `replica`.
pub(super) fn parse_after(
    replica: &Replicated<Vec<u8>>,
    after: Option<&str>,
) -> Result<Option<VectorClock>, ApiError> {
    let Some(text) = after else { return Ok(None) };
    check_causal(replica)?;
    text.parse().map(Some).map_err(|error| ApiError::bad_request(format!("invalid after: {error}")))
}
