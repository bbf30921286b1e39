//! Leased reads: hits, invalidation and the end of a lease.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use weft::codec::CodecError;
use weft::strong::limits::LEASED_NAMESPACES_MAX;
use weft::strong::{Error, Op, Strong};
use weft::{Codec, Mesh, Raw};
use weft_test_support::wait_until_async;

use crate::cluster::{Cluster, DEADLINE, numbers, read, standalone};

fn leased<V: Clone + Send + Sync + 'static>(mesh: &Mesh, codec: impl Codec<V>) -> Strong<V> {
    let builder = mesh.strong("numbers", codec).timeout(DEADLINE).leased_reads(100);
    builder.build().expect("open the namespace")
}

/// Reads `key` until a read makes no call to the group, and returns that value.
async fn hit<V: Clone + Send + Sync + 'static>(
    mesh: &Mesh,
    strong: &Strong<V>,
    key: &str,
) -> Option<V> {
    let calls = || mesh.strong_metrics().expect("strong mode is in use").calls_ok;
    let mut value = None;
    wait_until_async("a read is a hit", DEADLINE, async || {
        let before = calls();
        let Ok(found) = strong.get(key).await else { return false };
        value = found.map(|found| found.value);
        calls() == before
    })
    .await;
    value
}

#[tokio::test]
async fn leased_handles_with_different_codecs_cache_values_and_absence() {
    let mesh = standalone().await;
    let (numbers, bytes) = (leased::<u64>(&mesh, Raw), leased::<Vec<u8>>(&mesh, Raw));
    assert_eq!((hit(&mesh, &numbers, "a").await, hit(&mesh, &bytes, "a").await), (None, None));
    numbers.put("a", &7).await.unwrap();
    assert_eq!(hit(&mesh, &numbers, "a").await, Some(7));
    assert_eq!(hit(&mesh, &bytes, "a").await, Some(7_u64.to_le_bytes().to_vec()));

    // The remaining handle keeps the lease of the namespace.
    drop(bytes);
    numbers.txn().and_then([Op::delete_prefix("")]).commit().await.unwrap();
    assert_eq!(hit(&mesh, &numbers, "a").await, None);
    mesh.leave().await;
    assert_eq!(numbers.get("a").await, Err(Error::Stopped));
}

#[tokio::test]
async fn leased_read_that_a_write_overtakes_is_not_cached() {
    /// Pauses while it decodes the number one.
    struct Pausing(Arc<Barrier>);
    impl Codec<u64> for Pausing {
        fn name(&self) -> &'static str {
            "raw"
        }
        fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
            Raw.encode(value)
        }
        fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
            let value = Raw.decode(bytes)?;
            if value == 1 {
                self.0.wait();
                self.0.wait();
            }
            Ok(value)
        }
    }
    let (mesh, barrier) = (standalone().await, Arc::new(Barrier::new(2)));
    let numbers = leased(&mesh, Pausing(Arc::clone(&barrier)));
    numbers.put("a", &1).await.unwrap();
    assert_eq!(hit(&mesh, &numbers, "other").await, None);
    let reader = numbers.clone();
    let slow_read = std::thread::spawn(move || pollster::block_on(read(&reader, "a")));
    barrier.wait();
    numbers.put("a", &2).await.unwrap();
    barrier.wait();
    assert_eq!(slow_read.join().unwrap(), Some(1));
    assert_eq!(hit(&mesh, &numbers, "a").await, Some(2));
}

#[tokio::test]
async fn leased_namespaces_and_capacities_are_limited() {
    let mesh = standalone().await;
    let open = |name: usize, capacity| {
        mesh.strong::<u64>(&name.to_string(), Raw).leased_reads(capacity).build()
    };
    assert!(matches!(open(0, 0), Err(Error::Invalid(_))));
    assert!(matches!(open(0, usize::MAX), Err(Error::Invalid(_))));
    let mut handles: Vec<_> =
        (0..LEASED_NAMESPACES_MAX).map(|name| open(name, 1).unwrap()).collect();
    drop(open(0, 1).unwrap());
    assert!(matches!(open(LEASED_NAMESPACES_MAX, 1), Err(Error::Full(_))));
    handles.pop();
    open(LEASED_NAMESPACES_MAX, 1).unwrap();
}

#[tokio::test]
async fn leased_reads_see_every_completed_write_and_end_with_the_majority() {
    let cluster = Cluster::start().await;
    let client = cluster.client("client").await;
    let readers = [&client, &cluster.voters[0], &cluster.voters[1]];
    let readers = readers.map(|mesh| (mesh, leased::<u64>(mesh, Raw)));
    let writer = numbers(&cluster.voters[2]);
    for value in 0..10 {
        writer.put("a", &value).await.unwrap();
        for (mesh, reader) in &readers {
            assert_eq!(read(reader, "a").await, Some(value));
            assert_eq!(hit(mesh, reader, "a").await, Some(value));
        }
    }

    let builder = client.strong::<u64>("numbers", Raw).timeout(Duration::from_millis(500));
    let impatient = builder.leased_reads(1).build().unwrap();
    assert_eq!(hit(&client, &impatient, "a").await, Some(9));
    cluster.stop().await;
    let is_unavailable = async || matches!(impatient.get("a").await, Err(Error::Unavailable(_)));
    wait_until_async("the lease ends", DEADLINE, is_unavailable).await;
}
