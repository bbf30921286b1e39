//! Replicas that are opened with different settings.

use weft::{Json, Mesh, Raw, ReplicatedError};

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
    memory_limit_mismatch_is_rejected_without_affecting_other_replicas,
);
