//! Opening and stopping an extension in a real mesh.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use tokio::sync::Notify;
use weft::extension::{Extension, ExtensionError, SetOptions, Update};
use weft::{Mesh, Raw};

use crate::world::set;

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Polls after each wake-up, until an update satisfies `done`.
async fn wait_for(extension: &mut Extension, woken: &Woken, done: impl Fn(&Update) -> bool) {
    let wait = async {
        woken.0.notified().await;
        while !done(&extension.poll()) {
            woken.0.notified().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect("the extension is woken");
}

#[tokio::test]
async fn standalone_mesh_has_no_extensions() {
    let mesh = Mesh::standalone("test").start().await.unwrap();
    let result = mesh.extension("index", Waker::noop().clone());
    assert!(matches!(result, Err(ExtensionError::Standalone)));
}

#[tokio::test]
async fn extension_works_until_the_mesh_leaves() {
    let builder = Mesh::builder("test").bind(([127, 0, 0, 1], 0).into());
    let mesh = builder.start().await.unwrap();
    let woken = Arc::new(Woken::default());
    let open = |name| mesh.extension(name, Waker::from(Arc::clone(&woken)));
    assert!(matches!(open("two words"), Err(ExtensionError::Name(_))));
    drop(open("index").unwrap());
    let mut extension = open("index").unwrap();
    assert!(matches!(open("index"), Err(ExtensionError::InUse(_))));

    let replica = mesh.replicated::<Vec<u8>>("values", Raw).open().await.unwrap();
    extension.follow(&replica);
    wait_for(&mut extension, &woken, |update| update.is_lagged).await;
    assert_eq!(replica.get("key").unwrap(), None);
    for value in [b"1", b"2"] {
        extension.write(set("key", value, SetOptions::default()));
        wait_for(&mut extension, &woken, |update| update.changes.len() == 1).await;
        assert_eq!(replica.get("key").unwrap().as_deref(), Some(&value[..]));
    }
    replica.delete("key").await.unwrap();
    wait_for(&mut extension, &woken, |update| update.changes.iter().any(|c| !c.is_own)).await;

    mesh.leave().await;
    wait_for(&mut extension, &woken, |update| update.is_stopped).await;
    assert!(matches!(open("other"), Err(ExtensionError::Stopped)));
}
