//! Crosses every way of writing and of loading with every setting that concerns it.

use std::cell::Cell;
use std::future::{pending, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use weft::cache::{Policy, WriteError};
use weft::{Answer, Cache, CacheBuilder, EntryOptions, LoadError, Mesh, PublishError, Tier, Write};

use crate::virtual_time::{crash, now, peer, simulated, sleep, start_cluster};

simulated![
    every_write_survives_a_killed_writer,
    every_awaited_write_waits_for_its_announcement,
    every_write_covers_a_lagging_replica,
    every_write_obeys_a_write_guard,
    every_write_waits_in_the_immediate_tier,
    every_way_to_store_obeys_the_limits_of_an_entry,
    every_load_obeys_load_timeout,
    every_load_is_fenced_by_a_repeat,
    cascade_is_announced_with_its_dependents,
];

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writing {
    Awaited,
    TryNow,
    Group,
    GroupTryNow,
    Through,
    ThroughOrCancel,
}

impl Writing {
    pub(crate) const ALL: [Self; 6] = [
        Self::Awaited,
        Self::TryNow,
        Self::Group,
        Self::GroupTryNow,
        Self::Through,
        Self::ThroughOrCancel,
    ];

    /// Writes the result of `change` to `key`. An error of `change` leaves the outcome unknown.
    pub(crate) async fn write(
        self,
        cache: &Cache<u8>,
        key: &str,
        change: impl Future<Output = Result<u8, ()>>,
    ) -> Result<(), WriteError<()>> {
        let committed = match self {
            Self::Awaited | Self::TryNow => {
                let begin = cache.begin_write(key);
                let write = if self == Self::TryNow { begin.try_now() } else { begin.await }?;
                write.commit_value(change.await.map_err(WriteError::Source)?).await
            }
            Self::Group | Self::GroupTryNow => {
                let begin = cache.begin_write_all([key, "other"]);
                let write = if self == Self::GroupTryNow { begin.try_now() } else { begin.await }?;
                let value = change.await.map_err(WriteError::Source)?;
                write.commit([Some(value)], &EntryOptions::new()).await
            }
            Self::Through => return cache.write_through(key, || change).await.map(drop),
            Self::ThroughOrCancel => {
                return cache.write_through_or_cancel(key, || change, |()| false).await.map(drop);
            }
        };
        committed.map(drop).map_err(WriteError::Unconfirmed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loading {
    ReadThrough,
    ReadThroughWith,
    GetOrLoad,
    GetOrLoadWith,
    GetOrLoadStale,
    Reservation,
}

impl Loading {
    pub(crate) const ALL: [Self; 6] = [
        Self::ReadThrough,
        Self::ReadThroughWith,
        Self::GetOrLoad,
        Self::GetOrLoadWith,
        Self::GetOrLoadStale,
        Self::Reservation,
    ];

    pub(crate) async fn load(
        self,
        cache: &Cache<u8>,
        key: &str,
        query: impl Future<Output = u8> + Send + 'static,
    ) -> Result<u8, LoadError<()>> {
        let answer = |value| Ok(Answer::from(value));
        match self {
            Self::ReadThrough => cache.read_through(key, || query.map(Ok)).await,
            Self::ReadThroughWith => cache.read_through_with(key, |_| query.map(answer)).await,
            Self::GetOrLoad => cache.get_or_load(key, || query.map(Ok)).await,
            Self::GetOrLoadWith => cache.get_or_load_with(key, move |_| query.map(answer)).await,
            Self::GetOrLoadStale => Ok(cache.get_or_load_stale(key, || query.map(Ok)).await?.value),
            Self::Reservation => {
                let reservation = cache.reserve(key);
                let value = if let Some(hit) = cache.get(key) { hit } else { query.await };
                reservation.fill(value);
                Ok(value)
            }
        }
    }
}

type Setting = fn(CacheBuilder<u8>) -> CacheBuilder<u8>;

const DEFAULTS: Setting = |it| it;

/// Starts a writer and a reader in a mesh of their own, and waits out any first clear.
pub(crate) async fn pair(setting: Setting) -> ([Mesh; 2], [Cache<u8>; 2]) {
    let cluster = format!("shop{}", now().as_millis());
    let meshes = start_cluster(["writer", "reader"].map(|name| peer(&cluster, name))).await;
    let caches = meshes.each_ref().map(|it| setting(it.cache_builder("users")).build().unwrap());
    sleep(4 * SECOND).await;
    (meshes, caches)
}

/// Changes the database, while `reader` caches the old value at the last moment.
async fn commit(reader: &Cache<u8>) {
    sleep(SECOND / 10).await;
    assert!(reader.reserve("ann").fill(1));
}

async fn every_write_survives_a_killed_writer() {
    for way in Writing::ALL {
        let (meshes, [writer, reader]) = pair(DEFAULTS).await;
        let change = async {
            commit(&reader).await;
            crash(&meshes[0]);
            sleep(10 * SECOND).await;
            assert_eq!(reader.get("ann"), None, "{way:?}");
            Err(())
        };
        assert_eq!(way.write(&writer, "ann", change).await, Err(WriteError::Source(())));
    }
}

async fn every_awaited_write_waits_for_its_announcement() {
    for way in Writing::ALL {
        let (_meshes, [writer, reader]) = pair(DEFAULTS).await;
        assert!(reader.reserve("ann").fill(1));
        let waits = !matches!(way, Writing::TryNow | Writing::GroupTryNow);
        let began = now();
        let change = async {
            assert_eq!((now() > began, reader.get("ann")), (waits, Some(1)), "{way:?}");
            Ok(2)
        };
        assert_eq!(way.write(&writer, "ann", change).await, Ok(()));
        assert_eq!(writer.get("ann"), Some(2), "{way:?}");
    }
}

async fn cascade_is_announced_with_its_dependents() {
    let (meshes, [writer, reader]) = pair(DEFAULTS).await;
    let _write: Write<u8> = writer.begin_write("team").await.unwrap().cascade();
    sleep(SECOND / 10).await;
    assert!(reader.reserve("ann").fill_with_options(1, &EntryOptions::new().depends_on("team")));
    crash(&meshes[0]);
    sleep(10 * SECOND).await;
    assert_eq!(reader.get("ann"), None);
}

async fn every_write_covers_a_lagging_replica() {
    for (setting, seconds) in [(DEFAULTS, 6), (|it| it.repeat_after(2 * SECOND), 3)] {
        let (_meshes, [writer, reader]) = pair(setting).await;
        for way in Writing::ALL {
            way.write(&writer, "ann", ready(Ok(2))).await.unwrap();
            commit(&reader).await;
            sleep(seconds * SECOND).await;
            assert_eq!(reader.get("ann"), None, "{way:?}");
        }
    }
}

async fn every_write_obeys_a_write_guard() {
    let (_meshes, [writer, _]) = pair(|it| it.write_guard(|_, _| Err("no".to_owned()))).await;
    for way in Writing::ALL {
        let refused = WriteError::Publish(PublishError::Refused { reason: "no".to_owned() });
        assert_eq!(way.write(&writer, "ann", pending()).await, Err(refused), "{way:?}");
    }
}

async fn every_write_waits_in_the_immediate_tier() {
    let settings: [Setting; 2] =
        [|it| it.tier(Tier::Immediate), |it| it.policy("a*", Policy::new().tier(Tier::Immediate))];
    for setting in settings {
        let (_meshes, [writer, reader]) = pair(setting).await;
        for way in Writing::ALL {
            assert!(reader.reserve("ann").fill(1));
            way.write(&writer, "ann", ready(Ok(2))).await.unwrap();
            assert_eq!(reader.get("ann"), None, "{way:?}");
        }
    }
}

async fn every_way_to_store_obeys_the_limits_of_an_entry() {
    // Each setting comes with the value that it caches at first.
    let settings: [(Setting, Option<u8>); 5] = [
        (|it| it.time_to_live(SECOND), Some(2)),
        (|it| it.time_to_idle(SECOND), Some(2)),
        (|it| it.policy("a*", Policy::new().time_to_live(SECOND)), Some(2)),
        (|it| it.time_to_live(SECOND).grace(60 * SECOND), Some(2)),
        (|it| it.max_weight(1, |_, value| u32::from(*value)), None),
    ];
    for (index, (setting, first)) in settings.into_iter().enumerate() {
        let (_meshes, [cache, _]) = pair(setting).await;
        let check = async |way: String| {
            assert_eq!(cache.get("ann"), first, "setting {index}, {way}");
            sleep(2 * SECOND).await;
            assert_eq!(cache.get("ann"), None, "setting {index}, {way}");
        };
        for way in Writing::ALL {
            way.write(&cache, "ann", ready(Ok(2))).await.unwrap();
            check(format!("{way:?}")).await;
        }
        for way in Loading::ALL {
            assert_eq!(way.load(&cache, "ann", ready(2)).await, Ok(2));
            check(format!("{way:?}")).await;
        }
    }
}

async fn every_load_obeys_load_timeout() {
    let (_meshes, [cache, _]) = pair(|it| it.load_timeout(SECOND)).await;
    // The cache does not run the query of a reservation.
    for way in Loading::ALL.into_iter().filter(|&it| it != Loading::Reservation) {
        assert_eq!(way.load(&cache, "ann", pending()).await, Err(LoadError::TimedOut(SECOND)));
    }
}

async fn every_load_is_fenced_by_a_repeat() {
    let (_meshes, [writer, reader]) = pair(|it| it.repeat_after(2 * SECOND)).await;
    for way in Loading::ALL {
        writer.invalidate("ann").acked(1).await.unwrap();
        assert_eq!(way.load(&reader, "ann", sleep(3 * SECOND).map(|()| 1)).await, Ok(1));
        assert_eq!(reader.get("ann"), None, "{way:?}");
    }
}

#[tokio::test]
async fn settings_that_cannot_work_together_are_refused() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let cases: [(Setting, &str); 5] = [
        (|it| it.repeat_after(SECOND).local(), "a local cache"),
        (|it| it.max_staleness(SECOND).grace(SECOND), "max_staleness"),
        (|it| it.max_staleness(SECOND).stale_while_revalidate(true), "max_staleness"),
        (|it| it.tier(Tier::Async), "push"),
        (|it| it.policy("a*", Policy::new().tier(Tier::Auto)), "push"),
    ];
    for (setting, cause) in cases {
        let error = setting(mesh.cache_builder("users")).build().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn blocking_write_waits_for_its_announcement() {
    let peer = || Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into());
    let first = peer().start().await.unwrap();
    let second = peer().seed(first.status().addr.to_string()).start().await.unwrap();
    for mesh in [&first, &second] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let writer = first.cache::<u8>("users").unwrap();
    // An intent that ends before the event loop has seen it is never published.
    for _ in 0..20 {
        writer.begin_write("ann").blocking().unwrap().cancel();
        writer.begin_write_all(["bob"]).blocking().unwrap().cancel();
    }
    first.leave().await;
    assert_eq!(first.metrics().records_issued, 2 * 40, "an intent and a resolution for each");
}

#[tokio::test]
async fn borrowing_loader_sets_tags_and_a_time_to_live_or_declines() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let (users, queries) = (mesh.cache::<Option<u8>>("users").unwrap(), Cell::new(0));
    let read = async |key, row: Option<u8>| {
        let load = async |_| {
            queries.set(queries.get() + 1);
            Ok::<_, ()>(match row {
                Some(_) => Answer::with_options(row, EntryOptions::new().tag("team")).ttl(SECOND),
                None => Answer::not_stored(row),
            })
        };
        assert_eq!(users.read_through_with(key, load).await, Ok(row));
    };
    read("bob", None).await;
    read("bob", None).await;
    assert_eq!((queries.get(), users.len()), (2, 0));
    read("ann", Some(1)).await;
    assert!(users.describe("ann").expires_in.is_some_and(|left| left <= SECOND));
    users.invalidate_tag("team").await.unwrap();
    assert_eq!(users.get("ann"), None);
}
