//! Global logout with tags and acknowledgements.
//!
//! Three services cache a user's sessions. One tag invalidation removes them all, and the caller
//! waits for every peer to acknowledge it before reporting success.
//!
//! Run it with `cargo run --example logout`.

use std::convert::Infallible;

use weft::{Cache, EntryOptions, Mesh, WatchEvent, WatchFilter};

/// Caches a session, tagged with its user so that all of their sessions can be invalidated at once.
fn cache_session(sessions: &Cache<String>, id: &str, user: &str) {
    let options = EntryOptions::new().tag(format!("user:{user}"));
    // Reserve the key before querying the session database. If an invalidation arrives during the
    // query, the fill is rejected instead of caching a stale session.
    let reservation = sessions.reserve(id);
    assert!(reservation.fill_with_options(user.to_owned(), &options));
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let any_port = "127.0.0.1:0".parse()?;
    let web = Mesh::builder("logout").name("web").bind(any_port).start().await?;
    let seed = web.status().addr.to_string();
    let api = Mesh::builder("logout").name("api").bind(any_port).seed(&seed).start().await?;
    let billing =
        Mesh::builder("logout").name("billing").bind(any_port).seed(&seed).start().await?;
    let services = [web, api, billing];
    let mut caches = Vec::new();
    for mesh in &services {
        mesh.wait_for(|status| status.joined && status.members_alive == 3).await;
        caches.push(mesh.cache::<String>("sessions")?);
    }
    for sessions in &caches {
        cache_session(sessions, "phone", "ann");
        cache_session(sessions, "laptop", "ann");
        cache_session(sessions, "desk", "bob");
    }

    // The web service invalidates all of Ann's sessions and waits for every peer to acknowledge.
    let mut audit = services[1].watch(WatchFilter::namespace("sessions")).await;
    let logout = caches[0].invalidate_tag("user:ann").reason("ann logged out everywhere");
    let acks = logout.acked_by_all().await?;
    for ack in &acks.by {
        println!("{} acknowledged the logout after {:?}", ack.peer, ack.after);
    }
    for sessions in &caches {
        assert_eq!((sessions.get("phone"), sessions.get("laptop")), (None, None));
        assert_eq!(sessions.get("desk").as_deref(), Some("bob"), "other users stay logged in");
    }

    // A watcher on any peer sees the reason and the originating peer, which suits an audit log.
    while let Some(event) = audit.next().await {
        if let WatchEvent::Applied(record) = event {
            println!(
                "audit log at api: {} (from {})",
                record.reason.unwrap_or_default(),
                record.origin
            );
            break;
        }
    }

    // Ann's next request misses the cache, and the database has no session for her.
    let user =
        caches[2].read_through("phone", async || Ok::<_, Infallible>("anonymous".to_owned()));
    assert_eq!(user.await?, "anonymous");
    for mesh in services {
        mesh.leave().await;
    }
    Ok(())
}
