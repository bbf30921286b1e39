//! Tags, dependencies and leases keep their effect when a value is replaced without them.

use std::convert::Infallible;
use std::time::Duration;

use super::Fixture;
use crate::cache::Written;
use crate::{Cache, EntryOptions, Load};

type Attachment = (EntryOptions, fn(&Cache<u32>));

/// Returns each way to attach, with the call that must then remove the entry.
fn attachments() -> [Attachment; 3] {
    [
        (EntryOptions::new().tag("team"), |it| it.invalidate_tag("team").try_now().unwrap()),
        (EntryOptions::new().depends_on("team"), |it| {
            it.invalidate("team").cascade().try_now().unwrap();
        }),
        (EntryOptions::new().lease("team"), |it| it.lease("team").revoke().try_now().unwrap()),
    ]
}

fn leased(cache: Cache<u32>) -> Cache<u32> {
    cache.lease("team").grant(Duration::from_secs(3_600)).try_now().unwrap();
    cache
}

async fn write_ann(users: &Cache<u32>, way: &str) {
    match way {
        "single" => drop(users.begin_write("ann").await.unwrap().insert(2)),
        "group" => drop(users.begin_write_all(["cy", "ann"]).await.unwrap().insert([Some(2); 2])),
        _ => drop(users.write_through("ann", async || Ok::<_, Infallible>(2)).await.unwrap()),
    }
}

#[tokio::test]
async fn written_value_is_removed_by_what_its_loader_would_attach() {
    for (options, invalidate) in attachments() {
        for way in ["single", "group", "through"] {
            for loaded in [Some("ann"), Some("bob"), None] {
                let users = leased(Fixture::standalone().cache("users"));
                assert!(loaded.is_none_or(|key| users.reserve(key).fill_with_options(1, &options)));
                assert!(users.reserve("plain").fill(3));
                write_ann(&users, way).await;
                assert_eq!(users.get("ann"), Some(2));
                invalidate(&users);
                let left = users.get_many(["ann", "plain"]);
                assert_eq!(left, [None, Some(3)], "{options:?}, {way}, {loaded:?}");
            }
        }
    }
}

#[tokio::test]
async fn replacement_keeps_what_a_write_attached() {
    for (options, invalidate) in attachments() {
        for way in ["single", "group", "through", "refresh", "reserve", "transaction"] {
            let loader = async |_: Load<u32>| Ok::<_, Infallible>(2);
            let loading = Fixture::standalone().builder::<u32>("users").local().loader(loader);
            let loading = loading.build().unwrap();
            let users = leased((*loading).clone());
            users.begin_write("ann").await.unwrap().insert_with_options(1, &options);
            match way {
                "refresh" => drop(loading.refresh("ann").await.unwrap()),
                "reserve" => drop(users.reserve("ann").fill(2)),
                "transaction" => drop(users.transaction().put("ann", 2).commit().unwrap()),
                _ => write_ann(&users, way).await,
            }
            assert_eq!(users.get("ann"), Some(2), "{options:?}, {way}");
            invalidate(&users);
            assert_eq!(users.get("ann"), None, "{options:?}, {way}");
        }
    }
}

#[test]
fn tag_invalidation_overtakes_a_write_without_tags() {
    let users = Fixture::standalone().cache("users");
    let write = users.begin_write("ann").try_now().unwrap();
    users.invalidate_tag("team").try_now().unwrap();
    assert_eq!(write.insert(1), Written::Overtaken);
}

#[test]
fn cascading_write_keeps_its_own_value() {
    let users = Fixture::standalone().cache("users");
    for key in ["ann", "team"] {
        users.begin_write(key).try_now().unwrap().cascade().insert(1);
    }
    assert_eq!(users.get_many(["ann", "team"]), [None, Some(1)]);
}

#[test]
fn write_without_tags_matches_every_tag_except_in_a_local_cache() {
    let builder = || Fixture::standalone().builder::<u32>("users");
    for (users, left) in [(builder().build(), None), (builder().local().build(), Some(1))] {
        let (users, team) = (users.unwrap(), EntryOptions::new().tag("team"));
        users.begin_write("ann").try_now().unwrap().insert(1);
        users.begin_write("bob").try_now().unwrap().insert_with_options(1, &team);
        users.invalidate_tag("team").try_now().unwrap();
        assert_eq!(users.get_many(["ann", "bob"]), [left, None]);
    }
}

#[test]
fn restored_copy_of_a_written_value_is_removed_by_any_tag() {
    let [old, new] = [(); 2].map(|()| Fixture::standalone().cache::<u32>("users"));
    old.begin_write("ann").try_now().unwrap().insert(1);
    assert!(old.reserve("bob").fill(1));
    for key in [b"ann", b"bob"] {
        let tags = old.with(key, |entry| entry.tags_of_copy()).unwrap();
        let meta = weft_cache::EntryMeta { tags: &tags, ..Default::default() };
        new.shared.store.restore(new.shared.hash(key), key, 1, meta).unwrap();
    }
    new.invalidate_tag("team").try_now().unwrap();
    assert_eq!(new.get_many(["ann", "bob"]), [None, Some(1)]);
    assert_eq!(new.with("bob", |entry| (entry.is_plain(), entry.tags().len())), Some((true, 0)));
}

const BARE_LOADS: [&str; 4] = ["plain", "stale", "reserve", "answer"];

/// Loads `key` in a way that attaches nothing.
async fn load_bare(users: &Cache<u32>, key: &str, way: &str) {
    let loader = async || Ok::<_, Infallible>(2);
    let answer = async |_| Ok::<_, Infallible>(2.into());
    match way {
        "plain" => drop(users.get_or_load(key, loader).await.unwrap()),
        "stale" => drop(users.get_or_load_stale(key, loader).await.unwrap()),
        "reserve" => drop(users.reserve(key).fill(2)),
        _ => drop(users.get_or_load_with(key, answer).await.unwrap()),
    }
    assert_eq!(users.get(key), Some(2));
}

#[tokio::test]
async fn load_that_loses_attachments_makes_them_remove_all_such_loads() {
    for (options, invalidate) in attachments() {
        for way in BARE_LOADS {
            let users = leased(Fixture::standalone().cache("users"));
            load_bare(&users, "bob", way).await;
            users.begin_write("ann").await.unwrap().insert_with_options(1, &options);
            users.invalidate("ann").await.unwrap();
            load_bare(&users, "ann", way).await;
            invalidate(&users);
            let left = users.get_many(["ann", "bob"]);
            assert_eq!(left, [None, None], "{options:?}, {way}");
        }
    }
}

#[tokio::test]
async fn write_of_an_uncached_key_is_removed_by_what_an_earlier_write_attached() {
    for (options, invalidate) in attachments() {
        for way in ["single", "group"] {
            let users = leased(Fixture::standalone().cache("users"));
            users.begin_write("ann").await.unwrap().insert_with_options(1, &options);
            users.invalidate("ann").await.unwrap();
            write_ann(&users, way).await;
            invalidate(&users);
            assert_eq!(users.get("ann"), None, "{options:?}, {way}");
        }
    }
}

#[tokio::test]
async fn reload_that_cannot_replace_its_tags_is_reported() {
    let users = Fixture::standalone().builder("users").stale_while_revalidate(true);
    let users = users.build().unwrap();
    assert!(users.reserve("ann").fill_with_options(1, &EntryOptions::new().tag("red")));
    users.invalidate("ann").soft().await.unwrap();
    assert!(!is_reported(&users));
    load_bare(&users, "ann", "stale").await;
    assert!(is_reported(&users));
}

#[tokio::test]
async fn loading_cache_does_not_trust_a_write_without_tags() {
    let loader = async |_: Load<u32>| Ok::<_, Infallible>(2);
    let users = Fixture::standalone().builder::<u32>("users").loader(loader).build().unwrap();
    users.begin_write("bob").await.unwrap().insert_with_options(1, &EntryOptions::new().tag("red"));
    write_ann(&users, "single").await;
    users.invalidate_tag("blue").await.unwrap();
    assert_eq!(users.get_many(["ann", "bob"]), [None, Some(1)]);
}

#[tokio::test]
async fn loader_that_attaches_is_trusted_when_it_attaches_nothing() {
    let users = Fixture::standalone().cache("users");
    assert!(users.reserve("ann").fill_with_options(1, &EntryOptions::new().tag("team")));
    users.invalidate("ann").await.unwrap();
    load_bare(&users, "ann", "answer").await;
    users.invalidate_tag("team").await.unwrap();
    assert_eq!(users.get("ann"), Some(2));
    assert!(!is_reported(&users));
}

fn is_reported(users: &Cache<u32>) -> bool {
    users.registry().housekeep();
    users.shared.store.has_usage(weft_cache::Usage::Reported)
}

#[tokio::test]
async fn value_that_an_attachment_spares_is_reported() {
    for (options, invalidate) in attachments() {
        for way in BARE_LOADS {
            let users = leased(Fixture::standalone().cache("users"));
            load_bare(&users, "ann", way).await;
            users.invalidate_prefix("b").await.unwrap();
            assert!(!is_reported(&users), "{options:?}, {way}");
            invalidate(&users);
            assert_eq!(
                (users.get("ann"), is_reported(&users)),
                (Some(2), true),
                "{options:?}, {way}"
            );
        }
    }
}
