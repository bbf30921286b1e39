//! The limit of 100 namespace labels in `/metrics`.

use std::collections::BTreeSet;
use std::time::Duration;

use weft::{Cache, Mesh};

use super::{Scrape, of_namespace, scrape, serve};
use crate::loopback::{eventually, start};

const OTHER: &str = "other namespaces";

/// Opens a cache with one entry, which has been loaded once and then hit `hits` times.
async fn open(mesh: &Mesh, name: &str, hits: usize) -> Cache<u32> {
    let cache = mesh.cache(name).expect("a cache");
    cache.get_or_load("key", async || Ok::<_, std::io::Error>(1)).await.expect("load");
    assert!((0..hits).all(|_| cache.get("key").is_some()));
    cache
}

async fn close(mesh: &Mesh, cache: Cache<u32>) {
    let name = cache.namespace().to_owned();
    drop(cache);
    eventually("the cache closes", || mesh.metrics().caches.iter().all(|(open, _)| *open != name))
        .await;
}

/// Returns a mesh with as many caches as there are labels.
async fn full_mesh() -> (Mesh, Vec<Cache<u32>>) {
    let mesh = start(Mesh::standalone("cap").clock(|| Duration::ZERO)).await;
    let mut caches = Vec::new();
    for number in 0..100 {
        caches.push(open(&mesh, &format!("n{number:02}"), 1).await);
    }
    (mesh, caches)
}

fn labels(scrape: &Scrape) -> BTreeSet<&str> {
    let values = scrape.keys().filter_map(|series| series.split_once("namespace=\""));
    values.filter_map(|(_, rest)| rest.split('"').next()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn combined_counters_never_decrease() {
    let (mesh, mut labelled) = full_mesh().await;
    let admin = serve(&mesh).await;
    let first = scrape(admin);
    assert_eq!((labels(&first).len(), first["weft_namespaces_unlabelled"]), (100, 0.0));
    assert!(!labels(&first).contains(OTHER) && mesh.cache::<u32>(OTHER).is_err());
    // Returns the number of unlabelled namespaces, their hits and their loads.
    let combined = || {
        let scrape = scrape(admin);
        assert!(labels(&scrape).difference(&labels(&first)).eq([&OTHER]));
        let loads = of_namespace(&scrape, "weft_cache_load_seconds_count", OTHER);
        let fastest =
            format!("weft_cache_load_seconds_bucket{{namespace=\"{OTHER}\",le=\"0.0001\"}}");
        assert_eq!(scrape[&fastest], loads);
        let hits = of_namespace(&scrape, "weft_cache_hits_total", OTHER);
        [scrape["weft_namespaces_unlabelled"], hits, loads]
    };

    // These sort before the labelled namespaces, but do not take their labels.
    let (a, b) = (open(&mesh, "a", 5).await, open(&mesh, "b", 7).await);
    assert_eq!([combined(), combined()], [[2.0, 12.0, 2.0]; 2]);
    close(&mesh, a).await;
    assert_eq!(b.get("key"), Some(1));
    assert_eq!(combined(), [1.0, 13.0, 2.0], "a closed cache keeps its share");
    close(&mesh, labelled.remove(0)).await;
    let a = open(&mesh, "a", 6).await;
    assert_eq!(combined(), [2.0, 19.0, 3.0], "a closed cache's label is not reassigned");
    // Reopened between two scrapes, with fewer hits and more loads than before.
    close(&mesh, b).await;
    let b = open(&mesh, "b", 2).await;
    b.get_or_load("second", async || Ok::<_, std::io::Error>(2)).await.unwrap();
    assert_eq!(combined(), [2.0, 21.0, 4.0]);
    close(&mesh, a).await;
    close(&mesh, b).await;
    assert_eq!(combined(), [0.0, 21.0, 4.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn combined_gauges_are_sums_or_the_worst_value() {
    let (mesh, _labelled) = full_mesh().await;
    let mut caches = Vec::new();
    for (name, flag) in [("x", 1), ("y", 1), ("z", 0)] {
        let cache = open(&mesh, name, 0).await;
        cache.show_figures(move || {
            vec![("weft_held_whole", flag, "A flag."), ("weft_store_down", flag, "A flag.")]
        });
        caches.push(cache);
    }
    let scrape = scrape(serve(&mesh).await);
    assert_eq!(of_namespace(&scrape, "weft_cache_entries", "n99"), 1.0);
    let names = ["weft_cache_entries", "weft_held_whole", "weft_store_down"];
    assert_eq!(names.map(|name| of_namespace(&scrape, name, OTHER)), [3.0, 0.0, 1.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_namespace_keeps_its_label() {
    let mesh = start(crate::loopback::peer("cap", "a").region("eu").separate_regions()).await;
    let _caches = Vec::from_iter((0..101).map(|n| mesh.cache::<u32>(&format!("n{n}")).unwrap()));
    let gateway = weft::Gateway::builder(&mesh).carry(["n0"]);
    let gateway = gateway.link("us", weft::Key::from_bytes([7; 32]));
    let _gateway = gateway.listen(([127, 0, 0, 1], 0).into()).start().await.unwrap();
    let scrape = scrape(serve(&mesh).await);
    assert_eq!(scrape["weft_namespaces_unlabelled"], 1.0);
    assert_eq!(of_namespace(&scrape, "weft_gateway_links_cut", "weft.regions"), 1.0);
    assert_eq!(scrape["weft_region_connections{region=\"us\"}"], 0.0);
}
