//! Replicas that are opened with different settings.

use weft::replicated::ReplicatedError;
use weft::{Json, Mesh, Raw};

use crate::virtual_time::*;

async fn codec_mismatch_is_rejected_and_names_the_peer() {
    let meshes = start_cluster([peer("codecs", "first"), peer("codecs", "second")]).await;
    let _replica = meshes[0].replicated::<String>("carts", Raw).open().await.unwrap();
    match meshes[1].replicated::<u64>("carts", Json).open().await {
        Err(ReplicatedError::Terms { peer, theirs, ours }) => {
            assert_eq!([&*peer, &*theirs, &*ours], ["first", "raw", "json"]);
        }
        other => panic!("{other:?}"),
    }
}

async fn lone_replica_with_another_codec_stops_and_lets_the_others_restart() {
    let open = |mesh: &Mesh| mesh.replicated::<String>("carts", Raw).open();
    let [a, b] = start_cluster([peer("codecs", "a"), peer("codecs", "b")]).await;
    let odd = start(peer("codecs", "odd")).await;
    let wrong = odd.replicated::<u64>("carts", Json).open().await.unwrap();
    let _first = open(&a).await.unwrap();
    odd.set_seeds(&[a.status().addr.to_string()]).await.unwrap();
    wait_for_membership(&[a.clone(), b.clone(), odd.clone()]).await;
    sleep(TIMEOUT).await;
    assert!(wrong.get("ann").is_ok(), "one against one, either could be wrong");

    let _second = open(&b).await.expect("a synchronised replica has the same codec");
    eventually("the odd replica refuses", || wrong.get("ann").is_err()).await;
    let refusal = wrong.set("ann", &1).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"is "json" here but "raw" on"#), "{refusal}");
}

async fn replica_with_another_codec_does_not_stop_two_that_open_with_it() {
    let meshes = start_cluster(["a", "b", "odd"].map(|name| peer("codecs", name))).await;
    let open = |mesh: &Mesh| mesh.replicated::<String>("carts", Raw).open();
    let wrong = meshes[2].replicated::<u64>("carts", Json).open();
    let (a, b, wrong) = tokio::join!(open(&meshes[0]), open(&meshes[1]), wrong);
    assert!(a.is_ok() && b.is_ok(), "{a:?} {b:?}");
    assert!(matches!(wrong, Err(ReplicatedError::Terms { .. })), "{wrong:?}");
}

async fn memory_limit_mismatch_is_rejected_without_affecting_other_replicas() {
    const BYTES: usize = 100 << 20;
    let meshes = start_cluster([peer("limits", "first"), peer("limits", "small")]).await;
    let open =
        |mesh: &Mesh, bytes| mesh.replicated::<String>("carts", Raw).limit_bytes(bytes).open();
    let replica = open(&meshes[0], BYTES).await.expect("open the replica");
    let small = open(&meshes[1], BYTES / 10).await;
    assert!(
        matches!(small, Err(ReplicatedError::Limit { theirs, .. }) if theirs == BYTES as u64),
        "{small:?}"
    );
    replica.set("ann", &"3 apples".to_owned()).await.expect("set the value");
}

simulated!(
    codec_mismatch_is_rejected_and_names_the_peer,
    lone_replica_with_another_codec_stops_and_lets_the_others_restart,
    replica_with_another_codec_does_not_stop_two_that_open_with_it,
    memory_limit_mismatch_is_rejected_without_affecting_other_replicas,
);
