//! An invalidation that is dropped unfinished takes effect, unless its caller got an error.

use futures_util::FutureExt as _;
use weft_proto::wire::note::Priority;

use super::*;

/// Returns a cache that holds `ann` and `bob`.
fn users(fixture: &Fixture) -> Cache<u8> {
    let users = fixture.cache("users");
    assert!(users.reserve("ann").fill(1) && users.reserve("bob").fill(2));
    users
}

fn kinds(records: &[Outgoing]) -> Vec<RecordKind> {
    records.iter().map(|record| record.kind).collect()
}

#[test]
fn dropped_invalidation_takes_effect_for_every_kind() {
    type Start = fn(&Cache<u8>) -> Invalidate<'_>;
    let cases: [(Start, RecordKind); 6] = [
        (|users| users.invalidate("ann"), RecordKind::Key),
        (|users| users.invalidate_keys(["ann"]), RecordKind::Key),
        (|users| users.invalidate_tag("staff"), RecordKind::Tag),
        (|users| users.invalidate_prefix("an"), RecordKind::Prefix),
        (|users| users.invalidate_pattern("a*n"), RecordKind::Pattern),
        (|users| users.invalidate_all(), RecordKind::Namespace),
    ];
    let drops: [fn(Invalidate<'_>); 4] = [
        |call| drop(call),
        |call| drop(call.into_future()),
        |call| drop(call.token()),
        |call| drop(call.acked(1)),
    ];
    for (start, kind) in cases {
        for drop_call in drops {
            let fixture = Fixture::with_queue(8);
            let users = fixture.cache("users");
            assert!(users.reserve("ann").fill_with_options(1, &EntryOptions::new().tag("staff")));
            drop_call(start(&users));
            assert_eq!((users.get("ann"), kinds(&fixture.published())), (None, vec![kind]));
        }
    }
}

#[test]
fn dropped_invalidation_publishes_only_the_remaining_keys_of_a_cancelled_future() {
    let fixture = Fixture::with_queue(1);
    let users = users(&fixture);
    assert_eq!(users.invalidate_keys(["ann", "bob"]).into_future().now_or_never(), None);
    assert_eq!((users.get("ann"), users.get("bob")), (None, None));
    assert_eq!(fixture.published(), [fixture.record("ann"), fixture.record("bob")]);
}

#[test]
fn dropped_invalidation_of_high_priority_uses_the_reserve_when_its_lane_is_full() {
    let fixture = Fixture::with_queue(1);
    let users = users(&fixture);
    users.invalidate("first").priority(Priority::High).try_now().unwrap();
    let _ = users.invalidate("ann").priority(Priority::High);
    let priorities: Vec<_> = fixture.published().iter().map(Outgoing::priority).collect();
    assert_eq!((users.get("ann"), priorities), (None, vec![Priority::High, Priority::Normal]));
}

#[test]
fn dropped_invalidations_beyond_the_reserve_become_one_flush() {
    let fixture = Fixture::with_queue(2);
    let users = users(&fixture);
    // The second round shows that publishing a flush allows the next one.
    for _ in 0..2 {
        for key in 0..10_000 {
            let _ = users.invalidate(key.to_string());
        }
        assert!(users.reserve("ann").fill(1));
        let _ = users.invalidate("ann");
        assert_eq!(users.get("ann"), None);
        assert_eq!(users.invalidate("bob").try_now(), Err(PublishError::Backpressure));
        let expected = [&[RecordKind::Key; 4][..], &[RecordKind::Namespace]].concat();
        assert_eq!(kinds(&fixture.published()), expected);
        assert_eq!(fixture.queue().in_use(), 0);
    }
}

#[test]
fn dropped_invalidation_applies_locally_after_leaving() {
    let fixture = Fixture::with_queue(8);
    let users = users(&fixture);
    fixture.queue().close();
    let _ = users.invalidate("ann");
    assert_eq!((users.get("ann"), users.get("bob"), fixture.published()), (None, Some(2), vec![]));
}

#[tokio::test]
async fn rejected_or_cancelled_invalidation_has_no_effect() {
    let fixture = Fixture::with_queue(1);
    let users = users(&fixture);
    let _ = users.invalidate("ann").cancel_on_drop();
    let _ = users.invalidate("ann").cancel_on_drop().acked(1);
    assert!(users.invalidate("ann").acked(1).check().is_err());
    users.invalidate("bob").await.unwrap();
    assert_eq!(users.invalidate("ann").try_now(), Err(PublishError::Backpressure));
    assert_eq!((users.get("ann"), fixture.published()), (Some(1), vec![fixture.record("bob")]));
}

#[test]
fn dropped_invalidation_takes_effect_once_a_later_check_succeeds() {
    let fixture = Fixture::with_queue(1);
    let users = users(&fixture);
    let acked = users.invalidate("ann").acked(0).zones(1);
    assert!(acked.check().is_err());
    acked.zones(0).check().unwrap();
    assert_eq!((users.get("ann"), kinds(&fixture.published())), (None, vec![RecordKind::Key]));
}

#[test]
fn dropped_invalidations_of_more_namespaces_than_can_wait_block_and_lose_nothing() {
    const NAMESPACES: usize = 300;
    let fixture = Fixture::with_queue(1);
    let (registry, publisher) = (&fixture.registry, &fixture.publisher());
    let mut namespaces = std::collections::BTreeSet::new();
    std::thread::scope(|scope| {
        let dropping = scope.spawn(|| {
            for name in (0..NAMESPACES).map(|number| number.to_string()) {
                drop(Invalidate::key(
                    Target { publisher, registry, namespace: NamespaceOrCache::Name(&name) },
                    "k",
                ));
            }
        });
        // One record in the queue, one in the reserve, and 256 flushes.
        while fixture.queue().len() < 258 && !dropping.is_finished() {
            std::thread::yield_now();
        }
        while !dropping.is_finished() || fixture.queue().len() > 0 {
            namespaces.extend(fixture.published().into_iter().map(|record| record.namespace));
        }
    });
    assert_eq!(namespaces.len(), NAMESPACES);
}

#[test]
fn dropped_revocation_takes_effect_however_full_the_queue_is() {
    for (queued, kind) in
        [(0, RecordKind::Lease), (1, RecordKind::Lease), (2, RecordKind::Namespace)]
    {
        let fixture = Fixture::with_queue(1);
        let users = fixture.cache("users");
        let login = users.lease("login");
        login.grant(TIMEOUT * 100).try_now().unwrap();
        assert!(users.reserve("ann").fill_with_options(1, &EntryOptions::new().lease("login")));
        fixture.published();
        (0..queued).for_each(|_| drop(users.invalidate("other")));
        drop(login.revoke().into_future());
        assert_eq!((users.get("ann"), kinds(&fixture.published()).pop()), (None, Some(kind)));
        assert_eq!(login.keep_alive().try_now(), Err(PublishError::NoLease));
    }
}

#[test]
fn dropped_grant_and_finished_revocation_publish_nothing_more() {
    let fixture = Fixture::with_queue(1);
    let users = users(&fixture);
    let login = users.lease("login");
    let _ = login.grant(TIMEOUT);
    login.revoke().blocking().unwrap();
    assert_eq!(login.revoke().try_now(), Err(PublishError::Backpressure));
    assert_eq!(kinds(&fixture.published()), [RecordKind::Lease]);
}

#[tokio::test]
async fn acked_timeout_in_a_full_queue_reports_the_keys_that_were_published() {
    let fixture = Fixture::with_queue(1);
    let (users, mailbox) = (users(&fixture), fixture.registry.mailbox());
    mailbox.open(Box::new(|| {}));
    let time_out = async |keys: [&'static str; 2]| {
        let mut acked = users.invalidate_keys(keys).acked(0).into_future();
        assert!((&mut acked).now_or_never().is_none());
        // The event loop ends a timer by dropping its request.
        mailbox.take();
        acked.await.unwrap_err()
    };
    let error = time_out(["ann", "bob"]).await;
    assert!(error.to_string().contains("1 of 2 keys"), "{error}");
    assert_eq!(time_out(["bob", "cid"]).await, AckError::Publish(PublishError::Backpressure));
    let hashes: Vec<_> = fixture.published().iter().map(|record| record.hash).collect();
    assert_eq!((users.get("bob"), hashes), (Some(2), vec![fixture.record("ann").hash]));
}

#[tokio::test]
async fn leaving_during_an_invalidation_reports_what_took_effect() {
    let fixture = Fixture::with_queue(1);
    let (users, mailbox) = (users(&fixture), fixture.registry.mailbox());
    mailbox.open(Box::new(|| {}));
    mailbox.close();
    let error = users.invalidate("cid").token().await.unwrap_err();
    assert!(error.to_string().starts_with("invalidated, but"), "{error}");
    assert_eq!(fixture.published(), [fixture.record("cid")]);
    let mut keys = users.invalidate_keys(["ann", "bob"]).into_future();
    assert_eq!((&mut keys).now_or_never(), None);
    fixture.queue().close();
    let error = keys.await.unwrap_err();
    assert!(error.to_string().contains("1 of 2 keys"), "{error}");
}
