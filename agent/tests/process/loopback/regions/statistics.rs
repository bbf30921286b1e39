//! Statistics of a scripted two-region workload, through the API and `/metrics`.

use std::io::{Read as _, Write as _};
use std::time::SystemTime;

use futures_util::FutureExt as _;
use weft::region::OperationError;
use weft::{Raw, Versioned};
use weft_agent::admin::AdminInterface;

use super::*;

/// Serves the admin interface of `mesh` and returns the response to `GET /metrics`.
async fn scrape(mesh: &Mesh) -> String {
    let admin = AdminInterface::bind(mesh, ANY_PORT, None).await.expect("a free port");
    let addr = admin.addr();
    let server = tokio::spawn(admin.serve());
    let get = move || {
        let (mut stream, mut response) = (std::net::TcpStream::connect(addr)?, String::new());
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(stream, "GET /metrics HTTP/1.0\r\nHost: {addr}\r\n\r\n")?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = tokio::task::spawn_blocking(get).await.expect("no panic");
    server.abort();
    response.expect("the server responds")
}

/// Asserts that `page` has a sample `weft_NAME{LABELS}` with each of the values.
#[track_caller]
fn assert_samples(page: &str, labels: &str, samples: &[(&str, u64)]) {
    for (name, value) in samples {
        let prefix = format!("weft_{name}{labels} ");
        let found = page.lines().find_map(|line| line.strip_prefix(&prefix));
        assert_eq!(found, Some(value.to_string().as_str()), "{prefix}");
    }
}

/// Links two regions of one gateway each, and waits until `us` has applied the initial flush.
async fn linked() -> (Region, Region, [Gateway; 2]) {
    let (eu, us) = tokio::join!(region("eu"), region("us"));
    let west = gateway(&eu.meshes[0], &[("us", None)]).await;
    let east = gateway(&us.meshes[0], &[("eu", west.addr())]).await;
    eventually("both sides have done the initial flush", || {
        [&west, &east].iter().all(|gateway| gateway.status().cleared > 0)
    })
    .await;
    wait_for_region(&eu, "us", |known| known.age.is_some()).await;
    wait_for_region(&us, "eu", |known| known.age.is_some()).await;
    wait_for_catch_up(&eu, &us).await;
    (eu, us, [west, east])
}

#[tokio::test]
async fn statistics_of_a_cache_match_the_workload() {
    let (eu, us, _gateways) = linked().await;
    let [writer, reader] = [&eu, &us].map(|region| {
        let prices = region.meshes[2].cache_builder("prices").stale_while_revalidate(true);
        prices.push(Raw).build().expect("a cache")
    });
    for key in ["local", "pushed", "plain", "grouped", "soft"] {
        assert!(reader.reserve(key).fill(Versioned::new(1, 1_u64)));
    }

    // Four of these eight changes concern a key that the reader has cached.
    for key in ["pushed", "absent-1"] {
        let _ = writer.begin_write(key).await.unwrap().insert(Versioned::new(2, 2));
    }
    writer.invalidate_keys(["plain", "absent-2"]).await.unwrap();
    writer.begin_write_all(["grouped", "absent-3"]).await.unwrap().insert([None, None]);
    writer.invalidate_keys(["soft", "absent-4"]).soft().await.unwrap();
    wait_for_catch_up(&eu, &us).await;
    eventually("the value is pushed", || reader.stats().replaced == 1).await;
    // The reader's own invalidations are published, but not received.
    assert!(reader.reserve("own").fill(Versioned::new(1, 1)));
    for _ in 0..4 {
        reader.invalidate("own").await.unwrap();
        us.meshes[2].token().await.unwrap();
    }
    reader.report_violation();
    let hits = |key, reads| (0..reads).filter(|_| reader.get(key).is_some()).count();
    assert_eq!([hits("local", 6), hits("pushed", 3), hits("plain", 1)], [6, 3, 0]);

    let stats = reader.stats();
    let rates = vec![stats.hit_rate(), stats.local_hit_rate(), stats.federation_hit_rate()];
    assert_eq!(rates, [0.9, 0.6, 0.75]);
    assert_eq!(vec![stats.federation_efficiency(), stats.processing_efficiency()], [3.0, 0.5]);
    let page = scrape(&us.meshes[2]).await;
    let expected = [
        ("cache_hits_total", 9),
        ("cache_misses_total", 1),
        ("cache_federation_hits_total", 3),
        ("cache_federation_values_total", 1),
        ("cache_keys_received_total", 6),
        ("cache_keys_matched_total", 3),
        ("cache_pushed_total", 2),
        ("cache_replaced_total", 1),
        ("cache_violations_total", 1),
        ("cache_capacity_misses_total", 0),
    ];
    assert_samples(&page, r#"{namespace="prices"}"#, &expected);
    assert_samples(&page, "", &[("records_issued_total", 4)]);
    let metrics = us.meshes[2].metrics();
    assert_eq!((metrics.coherence_violations(), metrics.coherence_efficiency()), (1, 0.75));
}

#[tokio::test]
async fn statistics_of_operations_match_the_workload() {
    let (eu, _us, _gateways) = linked().await;
    let regions = eu.meshes[2].regions().await.unwrap();
    let write = || eu.users.invalidate("ann").wait(&regions, Stage::Applied);
    let start = Instant::now();
    for _ in 0..6 {
        write().await.unwrap();
    }
    let elapsed = start.elapsed();
    assert_eq!(write().timeout(Duration::ZERO).await, Err(OperationError::ZeroTimeout));
    let never = || regions.wait(Stage::Applied).in_regions(["mars"]);
    let result = never().timeout(Duration::from_millis(300)).await;
    assert!(matches!(result, Err(OperationError::TimedOut(_))), "{result:?}");
    let mut pending: Vec<_> = (0..5).map(|_| never().timeout(10 * TIMEOUT).into_future()).collect();
    assert!(pending.iter_mut().all(|wait| wait.now_or_never().is_none()));
    pending.truncate(3);

    let (stats, page) = (regions.stats(), scrape(&eu.meshes[2]).await);
    assert_eq!((stats.success_rate(), stats.pending), (0.75, 3));
    assert!(!stats.waited.is_zero() && stats.waited <= elapsed, "{stats:?}, {elapsed:?}");
    assert_samples(&page, "", &[("operations_pending", 3)]);
    for (result, count) in [("met", 6), ("timed_out", 1), ("failed", 1), ("abandoned", 2)] {
        assert_samples(&page, &format!(r#"{{result="{result}"}}"#), &[("operations_total", count)]);
    }
    let waited = format!("\nweft_operations_waited_seconds_total {}\n", stats.waited.as_secs_f64());
    assert!(page.contains(&waited), "{page}");
}

#[tokio::test]
async fn statistics_of_history_match_the_workload() {
    let mesh = start(peer("shop", "only")).await;
    let carts = mesh.replicated::<u64>("carts", Raw).history(2, 100_000).open().await.unwrap();
    for version in 0..6 {
        carts.set("ann", &version).await.unwrap();
    }
    let later = SystemTime::now() + Duration::from_secs(3_600);
    assert_eq!(carts.history("ann").unwrap().len(), 2);
    assert_eq!(carts.at("ann", later).unwrap(), Some(5));
    assert!(carts.history("bob").unwrap().is_empty());
    assert_eq!(carts.at("bob", later).unwrap(), None);
    carts.at("ann", SystemTime::UNIX_EPOCH).unwrap_err();

    let state = carts.state();
    assert_eq!((state.history_hits, state.history_misses, state.history_evictions), (2, 3, 4));
    let expected = [
        ("held_history_hits_total", 2),
        ("held_history_misses_total", 3),
        ("held_history_evictions_total", 4),
        ("held_history_bytes", state.history_bytes as u64),
    ];
    assert_samples(&scrape(&mesh).await, r#"{namespace="carts"}"#, &expected);
}

#[tokio::test]
async fn statistics_suggest_capacity_only_if_it_would_help() {
    let mesh = start(Mesh::standalone("shop")).await;
    let run = |name: &str, capacity: usize, key_of: fn(u64) -> u64| {
        let cache = mesh.cache_builder::<u64>(name).capacity(capacity).build().unwrap();
        for key in (0..3_000).map(|read| key_of(read).to_le_bytes()) {
            if cache.get(key).is_none() {
                assert!(cache.reserve(key).fill(0));
            }
        }
        cache
    };
    let small = run("small", 100, |read| read % 150);
    assert_eq!(small.stats().suggested_capacity(), Some(200));
    let enlarged = run("enlarged", 200, |read| read % 150).stats();
    assert_eq!((enlarged.misses, enlarged.suggested_capacity()), (150, None));
    let scan = run("scan", 100, |read| read).stats();
    assert_eq!((scan.misses, scan.suggested_capacity()), (3_000, None));

    let stats = small.stats();
    assert!(stats.capacity_misses <= stats.misses - 150, "first reads do not count: {stats:?}");
    let expected = [("cache_capacity_misses_total", stats.capacity_misses)];
    assert_samples(&scrape(&mesh).await, r#"{namespace="small"}"#, &expected);
}
