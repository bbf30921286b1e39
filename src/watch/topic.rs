//! AMQP-style topic patterns, which match records by type, region and namespace.

use thiserror::Error;
use weft_proto::wire::record::RecordKind;

const INVALIDATION: &str = "invalidation";
const REPLICATION: &str = "replication";
const MESSAGE: &str = "message";

/// The error returned by [`WatchFilter::topic`](super::WatchFilter::topic) for an invalid pattern.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "invalid topic pattern {0:?}: expected TYPE.REGION.NAMESPACE, where TYPE is invalidation, \
     replication or message; * matches one word and a final # matches the rest"
)]
pub struct InvalidTopic(String);

/// A parsed topic pattern, split into words. See [`WatchFilter::topic`](super::WatchFilter::topic).
#[derive(Clone, Debug)]
pub(super) struct Topic(Vec<String>);

impl Topic {
    pub(super) fn new(text: &str) -> Result<Self, InvalidTopic> {
        let words: Vec<&str> = text.split('.').collect();
        let is_complete = match words.iter().position(|&word| word == "#") {
            Some(index) => index + 1 == words.len(),
            None => words.len() >= 3,
        };
        let has_partial_wildcard = |word: &&str| word.len() > 1 && word.contains(['*', '#']);
        if !is_complete
            || words.iter().any(has_partial_wildcard)
            || ![INVALIDATION, REPLICATION, MESSAGE, "*", "#"].contains(&words[0])
        {
            return Err(InvalidTopic(text.to_owned()));
        }
        Ok(Self(words.into_iter().map(Into::into).collect()))
    }

    pub(super) fn matches(&self, kind: RecordKind, region: &str, namespace: &str) -> bool {
        let record_type = match kind {
            RecordKind::Value | RecordKind::Push => REPLICATION,
            RecordKind::Message => MESSAGE,
            _ => INVALIDATION,
        };
        let mut words =
            [record_type, region, namespace].into_iter().flat_map(|part| part.split('.'));
        for expected in &self.0 {
            if expected == "#" {
                return true;
            }
            if !words.next().is_some_and(|word| expected == "*" || expected == word) {
                return false;
            }
        }
        words.next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_one_word_and_hash_matches_the_rest() {
        let matches =
            |text| Topic::new(text).map(|topic| topic.matches(RecordKind::Tag, "eu", "shop.users"));
        for text in ["#", "invalidation.#", "*.eu.shop.*", "invalidation.eu.shop.users.#"] {
            assert_eq!(matches(text), Ok(true), "{text}");
        }
        for text in ["replication.#", "*.us.#", "*.*.*", "*.*.*.*.*"] {
            assert_eq!(matches(text), Ok(false), "{text}");
        }
        for text in ["", "*.eu", "#.users", "users.#", "*.eu.us*"] {
            assert!(matches(text).is_err(), "{text}");
        }
    }
}
