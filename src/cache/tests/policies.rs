//! Tests of per-key policies: precedence, local keys and run-time changes.

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

fn expires_in(cache: &Cache<u32>, key: &str) -> Option<Duration> {
    let remaining =
        cache.with(key, |entry| entry.expires_in()).expect("the key should be cached")?;
    // Round away the granularity of the cache's clock.
    Some(Duration::from_secs(remaining.as_secs_f64().round() as u64))
}

#[test]
fn most_specific_policy_applies() {
    let fixture = Fixture::with_queue(8);
    let ttl = |hours: u32| Policy::new().time_to_live(hours * HOUR);
    let users = fixture.builder("users").time_to_live(9 * HOUR).policy("user:*", ttl(1));
    let users = users.policy("user:*:cart", ttl(2)).policy("user:7:cart", ttl(3));
    let users = users.policy("user:idle", Policy::new().time_to_idle(HOUR)).build().unwrap();
    for (key, hours) in
        [("user:7", 1), ("user:8:cart", 2), ("user:7:cart", 3), ("other", 9), ("user:idle", 1)]
    {
        assert!(users.reserve(key).fill(7));
        assert_eq!(expires_in(&users, key), Some(hours * HOUR), "{key}");
    }
    users.begin_write("user:9").try_now().unwrap().insert(7);
    assert_eq!(expires_in(&users, "user:9"), Some(HOUR));
    let options = EntryOptions::new().ttl(5 * HOUR);
    assert!(users.reserve("user:9").fill_with_options(7, &options));
    assert_eq!(
        expires_in(&users, "user:9"),
        Some(5 * HOUR),
        "entry options must override the policy"
    );
    users.set_policies([("user:*", ttl(4))]).unwrap();
    assert_eq!(expires_in(&users, "user:7"), Some(HOUR), "existing entries must keep their TTL");
    assert!(users.reserve("user:7:cart").fill(7));
    assert_eq!(expires_in(&users, "user:7:cart"), Some(4 * HOUR));
}

#[test]
fn policy_inherits_unset_settings_and_keeps_its_index() {
    let fixture = Fixture::with_queue(8);
    let users =
        fixture.builder("users").time_to_idle(HOUR).policy("draft:*", Policy::new().local());
    let users = users.build().unwrap();
    assert!(users.reserve("draft:1").fill(7));
    assert_eq!(expires_in(&users, "draft:1"), Some(HOUR));
    let policy_index = |users: &Cache<u32>, key: &str| {
        assert!(users.reserve(key).fill(7));
        users.with(key, |entry| entry.policy()).unwrap()
    };
    let (plain, draft) = (Policy::new(), policy_index(&users, "draft:1"));
    users.set_policies([("news:*", plain)]).unwrap();
    users.set_policies([("news:*", plain), ("page:*", plain)]).unwrap();
    assert_eq!(policy_index(&users, "draft:1"), 0);
    assert!(
        [policy_index(&users, "news:1"), policy_index(&users, "page:1")]
            .iter()
            .all(|index| *index != draft)
    );
    users.set_policies([("draft:*", plain)]).unwrap();
    assert_eq!(policy_index(&users, "draft:1"), draft, "the pattern must get its previous index");
    for round in 0..3 {
        let many: Vec<String> = (0..255).map(|number| format!("{round}:{number}")).collect();
        users.set_policies(many.iter().map(|key| (key, plain))).unwrap();
        let mut all: Vec<u8> = many.iter().map(|key| policy_index(&users, key)).collect();
        all.sort_unstable();
        assert!(all.into_iter().eq(1..=255));
    }
}

#[test]
fn local_policy_keys_are_not_published() {
    let fixture = Fixture::with_queue(1);
    let drafts = Policy::new().local();
    let users = fixture.builder("users").policy("draft:*", drafts).build().unwrap();
    for _ in 0..3 {
        assert_eq!(users.begin_write("draft:1").try_now().unwrap().insert(7), Written::Stored);
        users.invalidate("draft:1").try_now().unwrap();
        assert_eq!(users.get("draft:1"), None);
    }
    assert!(users.reserve("draft:1").fill(7) && users.reserve("ann").fill(7));
    users.invalidate_keys(["draft:1", "ann"]).try_now().unwrap();
    assert_eq!((users.get("draft:1"), users.get("ann")), (None, None));
    assert_eq!(fixture.published(), [fixture.record("ann")]);
    assert!(users.reserve("draft:1").fill(7));
    fixture.apply_remote("users", "draft:1");
    assert_eq!(users.get("draft:1"), None, "remote invalidations must still apply");
}

#[test]
fn invalid_policies_are_rejected_without_effect() {
    let fixture = Fixture::standalone();
    let cache = || fixture.builder::<u32>("users");
    let users = cache().policy("user:*", Policy::new().time_to_live(HOUR)).build().unwrap();
    let rejected = |policies: Vec<(&str, Policy)>| users.set_policies(policies).unwrap_err();
    let plain = Policy::new();
    assert!(matches!(rejected(vec![("*", plain)]), PolicyError::Pattern { .. }));
    assert!(matches!(rejected(vec![("a", plain), ("a", plain)]), PolicyError::Twice { .. }));
    let invalid =
        [plain.jitter(2.0), plain.refresh_ahead(-1.0), plain.time_to_live_grows(1.0, HOUR)];
    for policy in invalid {
        assert!(matches!(rejected(vec![("a", policy)]), PolicyError::OutOfRange { .. }));
    }
    let many: Vec<String> = (0..256).map(|number| format!("{number}")).collect();
    let many = many.iter().map(|key| (&**key, plain)).collect();
    assert_eq!(rejected(many), PolicyError::TooMany { policies: 256 });
    assert!(users.reserve("user:7").fill(7));
    assert_eq!(expires_in(&users, "user:7"), Some(HOUR));
    let bounded = fixture.builder::<u32>("other").max_staleness(HOUR);
    let bounded = bounded.policy("a", plain.grace(HOUR)).build();
    assert!(matches!(bounded, Err(CacheError::Policy(PolicyError::StaleAndBounded { .. }))));
}
