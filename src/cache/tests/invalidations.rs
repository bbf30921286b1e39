//! Tests of invalidation by tag, prefix and pattern: local effects and published records.

use super::*;

/// Two peers, with records delivered by hand from the local one to the remote one.
struct Pair {
    local: Fixture,
    remote: Fixture,
}

impl Pair {
    fn new() -> Self {
        Self { local: Fixture::with_queue(8), remote: Fixture::with_queue(8) }
    }

    /// Applies the published records on the remote peer, and returns their kinds, payloads and
    /// reasons.
    fn deliver(&self) -> Vec<(RecordKind, Option<String>, Option<String>)> {
        let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
        let delivered = self.local.published().into_iter().map(|outgoing| {
            let record = outgoing.record();
            let cache = self.remote.registry.cache_named("users").unwrap();
            Record::with_queued(&outgoing, |record| record.receive(&*cache));
            let reason = record.note.and_then(|note| note.reason.as_deref().map(str::to_owned));
            (record.kind, record.text.map(text), reason)
        });
        delivered.collect()
    }
}

fn cached_keys(users: &Cache<u8>) -> Vec<&'static str> {
    ["ann", "anton", "bob"].into_iter().filter(|key| users.get(key).is_some()).collect()
}

fn fill(users: &Cache<u8>) {
    let options = |key: &str| match key {
        "ann" => EntryOptions::new().tag("staff").tag("admins"),
        "bob" => EntryOptions::new().tag("staff").depends_on("ann"),
        _ => EntryOptions::new(),
    };
    for key in ["ann", "anton", "bob"] {
        assert!(users.reserve(key).fill_with_options(1, &options(key)));
    }
}

#[test]
fn each_kind_removes_only_matching_entries_on_both_peers() {
    type Call = fn(&Cache<u8>) -> Result<(), PublishError>;
    /// The call, the keys that remain, and the published records.
    type Case = (Call, &'static [&'static str], &'static [(RecordKind, Option<&'static str>)]);
    let calls: [Case; 7] = [
        (
            |users| users.invalidate_tag("staff").try_now(),
            &["anton"],
            &[(RecordKind::Tag, Some("staff"))],
        ),
        (
            |users| users.invalidate_tag("admins").blocking(),
            &["anton", "bob"],
            &[(RecordKind::Tag, Some("admins"))],
        ),
        (
            |users| users.invalidate_prefix("an").try_now(),
            &["bob"],
            &[(RecordKind::Prefix, Some("an"))],
        ),
        (
            |users| users.invalidate_pattern("a*o?").try_now(),
            &["ann", "bob"],
            &[(RecordKind::Pattern, Some("a*o?"))],
        ),
        (|users| users.invalidate_all().try_now(), &[], &[(RecordKind::Namespace, None)]),
        (
            |users| users.invalidate("ann").cascade().try_now(),
            &["anton"],
            &[(RecordKind::Cascade, None)],
        ),
        (
            |users| users.invalidate_keys(["ann", "anton"]).cascade().blocking(),
            &[],
            &[(RecordKind::Cascade, None), (RecordKind::Cascade, None)],
        ),
    ];
    for (number, (call, remaining, records)) in calls.into_iter().enumerate() {
        let pair = Pair::new();
        let [local, remote] = [&pair.local, &pair.remote].map(|fixture| fixture.cache("users"));
        fill(&local);
        fill(&remote);
        call(&local).unwrap();
        assert_eq!(
            (cached_keys(&local), cached_keys(&remote).len()),
            (remaining.to_vec(), 3),
            "call {number}"
        );
        let delivered: Vec<_> =
            pair.deliver().into_iter().map(|(kind, text, _)| (kind, text)).collect();
        let expected: Vec<_> =
            records.iter().map(|&(kind, text)| (kind, text.map(str::to_owned))).collect();
        assert_eq!(
            (delivered, cached_keys(&remote)),
            (expected, remaining.to_vec()),
            "call {number}"
        );
    }
}

#[test]
fn local_invalidation_removes_entries_without_publishing() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    fill(&users);
    users.invalidate("ann").cascade().local().unwrap();
    assert_eq!(cached_keys(&users), ["anton"]);
    fill(&users);
    users.invalidate_keys(["ann", "bob"]).local().unwrap();
    users.invalidate_pattern("ant*").local().unwrap();
    assert_eq!(cached_keys(&users), [""; 0]);
    assert_eq!(fixture.published(), []);
}

#[test]
fn cascading_write_removes_dependent_entries() {
    let pair = Pair::new();
    let [local, remote] = [&pair.local, &pair.remote].map(|fixture| fixture.cache("users"));
    fill(&local);
    fill(&remote);
    let write = local.begin_write("ann").try_now().unwrap();
    assert_eq!(write.cascade().insert(2), Written::Stored);
    assert_eq!(cached_keys(&local), ["ann", "anton"]);
    assert_eq!(pair.deliver(), [(RecordKind::Cascade, None, None)]);
    assert_eq!(cached_keys(&remote), ["anton"]);
}

#[test]
fn reason_is_attached_to_each_record() {
    let pair = Pair::new();
    let (users, _remote) = (pair.local.cache::<u8>("users"), pair.remote.cache::<u8>("users"));
    users.invalidate_keys(["ann", "bob"]).reason("moved").try_now().unwrap();
    users.invalidate_tag("staff").reason("").try_now().unwrap();
    let reasons: Vec<_> = pair.deliver().into_iter().map(|(_, _, reason)| reason).collect();
    assert_eq!(reasons, [Some("moved".to_owned()), Some("moved".to_owned()), None]);
}

#[test]
fn invalid_arguments_are_rejected_without_effect() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    fill(&users);
    let long = "x".repeat(257);
    let max = 256;
    for (call, error) in [
        (users.invalidate_tag(&*long), PublishError::TagLength { len: 257, max }),
        (users.invalidate_tag(""), PublishError::TagLength { len: 0, max }),
        (users.invalidate_tag("staff").cascade(), PublishError::Cascade),
        (users.invalidate_pattern("*n"), PublishError::Pattern(InvalidPattern::NoPrefix)),
        (
            users.invalidate("ann").reason(&long[..129]),
            PublishError::ReasonTooLong { len: 129, max: 128 },
        ),
    ] {
        assert_eq!(call.try_now(), Err(error));
    }
    let options = EntryOptions::new().tag("staff").tag(&long);
    assert!(!users.reserve("eve").fill_with_options(1, &options));
    let write = users.begin_write("eve").try_now().unwrap();
    assert_eq!(write.insert_with_options(1, &options), Written::TagLength { len: 257, max });
    assert_eq!((cached_keys(&users).len(), users.len(), fixture.published().len()), (3, 3, 1));
}

#[test]
fn lease_is_granted_renewed_and_revoked_on_both_peers() {
    const MINUTE: Duration = Duration::from_secs(60);
    let pair = Pair::new();
    let [local, remote] = [&pair.local, &pair.remote].map(|fixture| fixture.cache("users"));
    let options = EntryOptions::new().tag("staff").lease("login: 42");
    let attach = |users: &Cache<u8>| users.reserve("ann").fill_with_options(1, &options);
    let lease = local.lease("login: 42");
    assert_eq!(lease.keep_alive().try_now(), Err(PublishError::NoLease));
    assert!(!attach(&local) && !attach(&remote));
    let write = local.begin_write("ann").try_now().unwrap();
    lease.grant(MINUTE + Duration::from_micros(1)).try_now().unwrap();
    assert_eq!(
        write.insert_with_options(1, &options),
        Written::NoLease,
        "the write began before the grant"
    );
    assert!(attach(&local) && !attach(&remote));
    let lease_record = |text: &str| (RecordKind::Lease, Some(text.to_owned()), None);
    assert_eq!(pair.deliver(), [lease_record("60000 login: 42"), (RecordKind::Key, None, None)]);
    assert!(attach(&remote));
    // Any peer that knows the lease can renew or revoke it.
    remote.lease("login: 42").keep_alive().blocking().unwrap();
    assert_eq!(pair.remote.published()[0].text.as_deref(), Some(&b"60000 login: 42"[..]));
    lease.revoke().try_now().unwrap();
    assert_eq!((cached_keys(&local), cached_keys(&remote)), (vec![], vec!["ann"]));
    assert_eq!(pair.deliver(), [lease_record("0 login: 42")]);
    assert_eq!(cached_keys(&remote), [""; 0]);
}

#[test]
fn invalid_lease_is_rejected_and_malformed_lease_record_flushes() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache::<u8>("users");
    let (short, long) = (Duration::from_micros(999), Duration::from_secs(2_592_001));
    for lifetime in [short, long] {
        let error = PublishError::Lifetime { lifetime, max: Duration::from_secs(2_592_000) };
        assert_eq!(users.lease("a").grant(lifetime).try_now(), Err(error));
    }
    let error = PublishError::TagLength { len: 0, max: 256 };
    assert_eq!(users.lease("").revoke().try_now(), Err(error));
    assert_eq!(fixture.published(), []);
    fill(&users);
    let cache = fixture.registry.cache_named("users").unwrap();
    Record::of_text(RecordKind::Lease, b"soon a", None).receive(&*cache);
    assert_eq!(cached_keys(&users), [""; 0]);
}

#[cfg(feature = "regions")]
#[tokio::test]
async fn gateway_receives_imported_records_as_its_peers_do() {
    use weft_proto::wire::value::{ValueChange, ValueRecord};

    let pair = Pair::new();
    let caches = [&pair.local, &pair.remote].map(|fixture| fixture.cache::<u8>("users"));
    let deletion = ValueRecord { version: 1, key: b"ann", of: None, change: ValueChange::Delete };
    let (key, text) = (pair.local.record("ann"), deletion.text().map(Into::into));
    let value = Outgoing { kind: RecordKind::Value, text, ..key.clone() };
    let records = vec![value, Outgoing { kind: RecordKind::Cascade, ..key }];
    ops::forward(&pair.local.registry, &pair.local.publisher(), records).await.unwrap();
    pair.deliver();
    for cache in caches {
        assert_eq!(cache.stats().keys_received, 1);
        assert!(cache.shared.store.has_usage(weft_cache::Usage::Invalidated));
    }
}
