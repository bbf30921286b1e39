//! Basic cache invalidation between two peers in one process.
//!
//! One peer writes a key. The other drops its cached copy and reloads it on the next read.
//!
//! Run it with `cargo run --example embed`.

use weft::{Mesh, WatchEvent, WatchFilter};

/// Stands in for a database query.
fn load(name: &str) -> Result<String, std::io::Error> {
    Ok(name.to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The second peer joins the mesh by using the first as its seed.
    let any_port = "127.0.0.1:0".parse()?;
    let one = Mesh::builder("example").name("one").bind(any_port).start().await?;
    let seed = one.status().addr.to_string();
    let two = Mesh::builder("example").name("two").bind(any_port).seed(seed).start().await?;
    for mesh in [&one, &two] {
        mesh.wait_for(|status| status.members_alive == 2).await;
    }
    println!("members: {:?}", one.members().iter().map(|m| m.name.clone()).collect::<Vec<_>>());

    // Each peer has its own cache. Caches with the same name share invalidations.
    let users_one = one.cache::<String>("users")?;
    let users_two = two.cache::<String>("users")?;
    users_two.read_through("user:1", async || load("Ada")).await?;
    assert_eq!(users_two.get("user:1").as_deref(), Some("Ada"));

    // A write at peer one invalidates the copy at peer two. Invalidation is asynchronous, so the
    // example uses a watch to wait for it.
    let mut watch = two.watch(WatchFilter::namespace("users").key("user:1")).await;
    let save = async || Ok::<_, std::convert::Infallible>("Ada Lovelace".to_owned());
    users_one.write_through("user:1", save).await?;
    while let Some(event) = watch.next().await {
        if let WatchEvent::Applied(record) = event {
            println!("peer two applied record {} from {}", record.seq, record.origin);
            break;
        }
    }
    assert_eq!(users_two.get("user:1"), None);
    let loaded = users_two.read_through("user:1", async || load("Ada Lovelace")).await?;
    println!("peer two now reads {loaded:?}");

    two.leave().await;
    let report = one.leave().await;
    println!("left the mesh after {:?}", report.waited);
    Ok(())
}
