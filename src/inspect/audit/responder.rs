//! Answers an auditor's requests from this peer's caches and replicas.

use std::hash::Hasher as _;
use std::sync::{Arc, Weak};

use weft_cache::sync::contain;

use super::message::{
    COPIES_MAX, Failure, KEY_BYTES_MAX, Key, NAMESPACES_MAX, Offer, PAGE_KEYS, Position, Reply,
    Request, Sample,
};
use crate::inspect::source::is_internal;
use crate::registry::{AnyCache, Registry};
use crate::services::{AuditedReplica, ServiceTables};
use crate::types::Digest;

/// A page ends after this many steps through a sparse table, which take a few milliseconds.
const STEPS_MAX: usize = 4_096;

/// Answers `request`. A `Read` of a cache calls application code, which may block.
pub(crate) fn respond(
    registry: &Registry,
    services: &ServiceTables,
    generation: u64,
    request: &Request,
) -> Reply {
    // The horizon must be loaded before the lookups that it applies to.
    let horizon = registry.complete_horizon().proven().as_nanos();
    let now = registry.time().now().as_nanos();
    let mut reply = Reply { generation, now, horizon, ..Reply::default() };
    let open = |name: &str| Audited::open(registry, services, name).ok_or(Failure::Closed);
    let result = match request {
        Request::Namespaces { names } => {
            offer(registry, services, names, &mut reply);
            Ok(())
        }
        Request::List { namespace, from } => {
            open(namespace).map(|audited| audited.list(*from, &mut reply))
        }
        Request::Read { keys, .. } if keys.len() > PAGE_KEYS => Err(Failure::Invalid),
        Request::Read { namespace, salt, keys } => {
            open(namespace).and_then(|audited| audited.read(*salt, keys, &mut reply))
        }
        Request::Clock {} => Ok(()),
        Request::Count { violations, .. } if *violations as usize > COPIES_MAX => {
            Err(Failure::Invalid)
        }
        Request::Count { namespace, violations } => open(namespace)
            .map(|audited| (0..*violations).for_each(|_| audited.cache.count_violation())),
    };
    Reply { failure: result.err(), ..reply }
}

fn offer(registry: &Registry, services: &ServiceTables, names: &[String], reply: &mut Reply) {
    let replicas_open: Vec<_> = services.audited_replicas().collect();
    for (name, cache) in registry.caches() {
        let name = name.as_str();
        let is_wanted = if names.is_empty() {
            !is_internal(name)
        } else {
            names.iter().any(|wanted| wanted == name)
        };
        if is_wanted && !cache.is_local() {
            let replica = replicas_open.iter().find(|replica| replica.name() == name);
            let scheme = replica.map(AuditedReplica::schema).or_else(|| cache.audit_scheme());
            let (replicated, scheme) = (replica.is_some(), scheme.map(str::to_owned));
            reply.namespaces.push(Offer { name: name.to_owned(), replicated, scheme });
        }
    }
    reply.namespaces.sort_by_key(|offer| offer.scheme.is_none());
    let omitted = reply.namespaces.iter().skip(NAMESPACES_MAX);
    reply.omitted = omitted.filter(|offer| offer.scheme.is_some()).count() as u64;
    reply.namespaces.truncate(NAMESPACES_MAX);
}

/// A namespace that can be audited.
struct Audited {
    /// For a replica, its cache of decoded values, which has the statistics.
    cache: Arc<dyn AnyCache>,
    replica: Option<AuditedReplica>,
}

impl Audited {
    fn open(registry: &Registry, services: &ServiceTables, name: &str) -> Option<Self> {
        let cache = registry.cache_named(name)?;
        let replica = services.audited_replicas().find(|replica| replica.name() == name);
        (replica.is_some() || cache.audit_scheme().is_some()).then_some(Self { cache, replica })
    }

    fn list(&self, from: Position, reply: &mut Reply) {
        let Reply { keys, omitted, next, now, .. } = reply;
        let mut add = |key: &[u8]| {
            if key.len() > KEY_BYTES_MAX {
                *omitted += 1;
            } else {
                keys.push(Key(key.to_vec()));
            }
            keys.len() as u64 + *omitted < PAGE_KEYS as u64
        };
        if let Some(replica) = &self.replica {
            let from = match from {
                Position::Fraction(fraction) => u64::from(fraction) << 48,
                Position::Cursor(hash) => hash,
            };
            *next = replica.visit_keys(from, *now, add);
            return;
        }
        let positions = self.cache.positions() as u64;
        let from = match from {
            Position::Fraction(fraction) => (positions * u64::from(fraction)) >> 16,
            Position::Cursor(position) => position,
        };
        let (mut position, mut has_room) = ((from < positions).then_some(from as usize), true);
        for _ in 0..STEPS_MAX {
            let Some(from) = position.filter(|_| has_room) else { break };
            position = self.cache.visit_keys(from, &mut |key| has_room = add(key));
        }
        *next = position.map(|position| position as u64);
    }

    fn read(self, salt: [u64; 2], keys: &[Key], reply: &mut Reply) -> Result<(), Failure> {
        if let Some(replica) = &self.replica {
            reply.is_recovering = replica.is_recovering();
            let sample = |Key(key): &Key| {
                let (hash, mut digest) = (self.cache.key_hash(key), Digest::new(salt, key));
                let entry = replica.digest((hash, key), reply.now, &mut digest)?;
                Some(Sample { digest: digest.finish(), entry, age_ms: 0 })
            };
            reply.copies = keys.iter().map(sample).collect();
            return Ok(());
        }
        // A digest function that never returns must not keep a closed cache in memory.
        let cache = Arc::downgrade(&self.cache);
        drop(self);
        let sample = |Key(key): &Key| sample_cached(&cache, salt, key);
        contain(|| reply.copies = keys.iter().map(sample).collect())
            .map_err(|_| Failure::Panicked)?;
        // Read last, so that it covers every invalidation that the copies reflect.
        let cache = cache.upgrade().ok_or(Failure::Closed)?;
        reply.partial_invalidation_at = cache.partial_invalidation_at();
        Ok(())
    }
}

fn sample_cached(cache: &Weak<dyn AnyCache>, salt: [u64; 2], key: &[u8]) -> Option<Sample> {
    let value = cache.upgrade()?.audited_value(key)?;
    let mut digest = Digest::new(salt, key);
    (value.feed)(&mut digest);
    let age_ms = u64::try_from(value.age.as_millis()).unwrap_or(u64::MAX);
    Some(Sample { digest: digest.finish(), entry: value.entry, age_ms })
}
