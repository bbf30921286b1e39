//! The programs of 0.1.3: the files of its examples, and the code blocks of its pages.

// agent/examples/mount_admin.rs
mod mount_admin;

// examples/cart.rs
mod cart;

// examples/containers/rust/src/main.rs
mod containers;

// examples/embed.rs
mod embed;

// examples/logout.rs
mod logout;

// examples/regions.rs
mod regions;

// examples/shop.rs
mod shop;

// examples/strong.rs
mod strong;

// examples/tiers.rs
mod tiers;

// examples/tutorial.rs and docs/getting-started.md
mod tutorial;

// store/examples/purge.rs
mod purge;

// store/examples/service.rs
mod service;

// store/examples/sessions.rs
mod sessions;

// README.md
mod readme_1 {
    use std::time::Duration;

    async fn query_database(id: u64) -> std::io::Result<String> {
        Ok(format!("user {id}"))
    }

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        tracing_subscriber::fmt().init(); // shows Weft's warnings
        let mesh = weft::Mesh::builder("shop").env().start().await?;
        mesh.ready().await;
        let users = mesh.cache_builder("users").time_to_live(Duration::from_secs(300)).build()?;

        let id = 42;
        println!("{}", users.read_through(weft::key(id), || query_database(id)).await?);

        let write = users.begin_write(weft::key(id)).await?;
        // ... update the database, or call `write.cancel()` if it refuses the connection ...
        write.commit_value("Ada Lovelace".to_owned()).await?; // the other processes discard their copies

        mesh.leave().await;
        Ok(())
    }
}

// docs/consistency.md
mod consistency_1 {
    use std::time::Duration;

    fn prices(mesh: &weft::Mesh) -> Result<weft::Cache<u64>, weft::CacheError> {
        mesh.cache_builder("prices").max_staleness(Duration::from_secs(5)).build()
    }
}

// docs/guide/brokers.md
mod brokers_1 {
    async fn start() -> Result<weft::Mesh, Box<dyn std::error::Error>> {
        let broker = weft_broker::from_url("redis://cache.internal")?;
        let mesh = weft::Mesh::builder("shop").broker(broker).env().start().await?; // reads WEFT_KEY_FILE
        mesh.ready().await; // takes ten seconds if this is the first peer
        Ok(mesh)
    }
}

// docs/guide/brokers.md
mod brokers_2 {
    async fn upload_backup(fencing_token: u64) { /* ... */ }

    async fn back_up(url: &str) -> Result<(), Box<dyn std::error::Error>> {
        let locks = weft_broker::Locks::connect(url, "shop").await?; // keep and clone this
        let guard = locks.lock("backup").acquire().await?;
        tokio::select! {
            () = upload_backup(guard.token()) => {}
            () = guard.lost() => eprintln!("the lock was lost, so the backup was abandoned"),
        }
        Ok(guard.release().await?)
    }
}

// docs/guide/browser.md
mod browser_1 {
    use std::time::Duration;

    use axum::Router;
    use axum::http::{HeaderMap, request::Parts};
    use weft_agent::events::{self, Subject};

    /// Added to each request by your login middleware. The ID must not contain `:`.
    #[derive(Clone)]
    struct User(String);

    fn event_routes(mesh: &weft::Mesh) -> Result<Router, weft::mesh::InvalidName> {
        let events = events::router(mesh, "notes", |request: &Parts| {
            let prefix = format!("{}:", request.extensions.get::<User>()?.0); // `None` gives 401
            Some(move |subject: Subject<'_>| subject.as_str().starts_with(&prefix))
        })?;
        Ok(Router::new().nest("/weft", events)) // serves /weft/events
    }

    /// Returns `None` if the handler has to read from the database.
    async fn cached_note(notes: &weft::Cache<String>, key: &str, headers: &HeaderMap) -> Option<String> {
        let token = match headers.get("weft-token") {
            Some(token) => token.to_str().ok()?.parse().ok()?,
            None => weft::ConsistencyToken::default(),
        };
        notes.get_at_least(key, &token, Duration::from_secs(2)).await.ok()?
    }
}

// docs/guide/caching.md
mod caching_1 {
    use std::time::Duration;
    use weft::{Mesh, key};

    async fn load_user(id: u64) -> std::io::Result<String> {
        Ok(format!("user {id}")) // Query the database here.
    }

    async fn serve(id: u64) -> Result<(), Box<dyn std::error::Error>> {
        tracing_subscriber::fmt().init(); // Shows Weft's warnings. Omit it if you have a subscriber.
        let mesh = Mesh::builder("shop").env().start().await?;
        mesh.ready().await;
        let users =
            mesh.cache_builder::<String>("users").time_to_live(Duration::from_secs(300)).build()?;

        // Read through the cache. Concurrent misses share one query.
        let name = users.read_through(key(id), || load_user(id)).await?;
        println!("{name}");

        // Cache a new value here, and invalidate the key in the other processes.
        let write = users.begin_write(key(id)).await?;
        // Update the database here.
        write.commit_value("Ada".to_owned()).await?;

        mesh.leave().await;
        Ok(())
    }
}

// docs/guide/caching.md
mod caching_2 {
    use weft::{Cache, FlattenErr as _, key};

    async fn count_orders(user: u64) -> anyhow::Result<u64> {
        Ok(user % 3) // Query the database here.
    }

    async fn orders(cache: &Cache<u64>, user: u64) -> anyhow::Result<u64> {
        cache.read_through(key(user), || count_orders(user)).await.flatten_err()
    }
}

// docs/guide/caching.md
mod caching_3 {
    fn pages(mesh: &weft::Mesh) -> Result<weft::Cache<String>, weft::CacheError> {
        mesh.cache_builder::<String>("pages")
            .capacity(100_000)
            .max_weight(256 << 20, |key, page| (key.len() + page.len()).try_into().unwrap_or(u32::MAX))
            .build()
    }
}

// docs/guide/caching.md
mod caching_4 {
    use std::time::Duration;
    use weft::cache::Policy;

    fn pages(mesh: &weft::Mesh) -> Result<weft::Cache<String>, weft::CacheError> {
        mesh.cache_builder::<String>("pages")
            .time_to_live(Duration::from_secs(600))
            .policy("/news/*", Policy::new().time_to_live(Duration::from_secs(10)))
            .policy("/draft/*", Policy::new().local())
            .build()
    }
}

// docs/guide/caching.md
mod caching_5 {
    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let file = "/var/lib/shop/users.cache";
        let mesh = weft::Mesh::builder("shop")
            .env()
            .resume(file) // Once for each snapshot file.
            .start()
            .await?;
        let users = mesh.cache::<String>("users")?; // Create all caches before restoring any.

        let cache = users.clone();
        tokio::spawn(async move {
            match cache.restore_from(file, weft::Raw).await {
                Ok(counts) => println!("restored {} of {} entries", counts.restored, counts.read),
                Err(error) => println!("starting with a cold cache: {error}"),
            }
        });
        mesh.ready().await;

        // Serve traffic here. Save periodically, and before leaving.
        tokio::task::spawn_blocking(move || users.save_to(file, &weft::Raw)).await??;
        mesh.leave().await;
        Ok(())
    }
}

// docs/guide/caching.md
mod caching_6 {
    use std::sync::{LazyLock, OnceLock};
    use weft::{Cache, Mesh};

    static MESH: OnceLock<Mesh> = OnceLock::new();
    static USERS: LazyLock<Cache<String>> = LazyLock::new(|| {
        MESH.get().expect("start the mesh first").cache("users").expect("a valid cache")
    });

    async fn start() -> anyhow::Result<()> {
        let mesh = Mesh::builder("shop").env().start().await?;
        MESH.get_or_init(|| mesh).ready().await;
        USERS.invalidate("42").await?;
        Ok(())
    }
}

// docs/guide/database.md
mod database_1 {
    use std::time::Duration;

    fn users(mesh: &weft::Mesh) -> Result<weft::Cache<String>, weft::CacheError> {
        mesh.cache_builder("users")
            .repeat_after(Duration::from_secs(5))
            .time_to_live(Duration::from_secs(600))
            .build()
    }
}

// docs/guide/database.md
mod database_2 {
    async fn rename(users: &weft::Cache<String>) -> anyhow::Result<()> {
        let write = users.begin_write("42").await?;
        // Begin a transaction and update the row here.
        if let Err(error) = write.announce().await {
            eprintln!("committing without protection: {error}"); // Or roll back, and `cancel`.
        }
        // Commit the transaction here.
        write.insert("Ada".to_owned());
        Ok(())
    }
}

// docs/guide/database.md
mod database_3 {
    use std::io::{Error, ErrorKind};

    async fn save(name: &str) -> Result<String, Error> {
        Ok(name.to_owned()) // Update the database here.
    }

    async fn rename(users: &weft::Cache<String>) -> anyhow::Result<String> {
        let is_unchanged = |error: &Error| error.kind() == ErrorKind::ConnectionRefused;
        Ok(users.write_through_or_cancel("42", || save("Ada"), is_unchanged).await?)
    }
}

// docs/guide/database.md
mod database_4 {
    async fn reprice(prices: &weft::Cache<u64>) -> Result<(), weft::PublishError> {
        let sale = prices.invalidate_tag("sale").repeat_on_drop();
        // Update the database here. After a rollback, call `drop(sale.cancel_on_drop())`.
        sale.await
    }
}

// docs/guide/database.md
mod database_5 {
    use weft::{Cache, PublishError};

    async fn rename(users: &Cache<String>, pages: &Cache<String>) -> Result<(), PublishError> {
        let user = users.begin_write("42").await?;
        let page = pages.begin_write("/users/42").await?;
        // Update the database here.
        user.insert("Ada".to_owned());
        page.invalidate();
        Ok(())
    }
}

// docs/guide/database.md
mod database_6 {
    fn report(users: &weft::Cache<String>) {
        let reserved = users.reserve_any();
        let name = String::from("Ada"); // Begin the transaction and read the row here.
        reserved.of("42").fill(name);
    }
}

// docs/guide/invalidation.md
mod invalidation_1 {
    async fn example(mesh: &weft::Mesh, users: &weft::Cache<String>) -> Result<(), weft::PublishError> {
        users.invalidate("42").await?;
        users.invalidate_keys(["43", "44"]).reason("accounts merged").await?;
        mesh.invalidate("prices", "apple").await?;
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_2 {
    async fn example(pages: &weft::Cache<String>) -> Result<(), weft::PublishError> {
        pages.invalidate_prefix("/news/").await?;
        pages.invalidate_pattern("/users/*/avatar").await?;
        // Reaches `key(("https://a", 7))`. Only the parts of a tuple are escaped, so end it with "".
        pages.invalidate_prefix(weft::key(("https://a", ""))).await?;
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_3 {
    async fn example(pages: &weft::Cache<String>) -> anyhow::Result<()> {
        let render = |_| async {
            let page = String::from("<h1>Home</h1>"); // Render the page from the header here.
            let options = weft::EntryOptions::new().depends_on("header");
            std::io::Result::Ok(weft::Answer::with_options(page, options))
        };
        pages.read_through_with("/home", render).await?;

        pages.invalidate("header").cascade().await?; // Also removes "/home".
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_4 {
    use std::time::Duration;
    use weft::invalidation::AckError;

    async fn revoke(sessions: &weft::Cache<String>, id: &str) -> Result<(), AckError> {
        let invalidation = sessions.invalidate(id).acked_by_all().publish_regardless();
        match invalidation.timeout(Duration::from_secs(2)).await {
            Ok(acks) => println!("applied by {} other peers", acks.by.len()),
            Err(AckError::Unconfirmed { missing, .. }) => println!("still waiting for {missing:?}"),
            Err(AckError::TooFewPeers { .. }) => println!("published, but no other peer is live"),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_5 {
    use std::time::Duration;
    use weft::invalidation::Behind;
    use weft::{Cache, ConsistencyToken};

    /// Call after updating the database. Send the result to the client in a header or cookie.
    async fn after_update(users: &Cache<String>, id: &str) -> anyhow::Result<String> {
        Ok(users.invalidate(id).token().await?.to_string())
    }

    /// Runs on any peer, with the token that the client sent back.
    async fn read(users: &Cache<String>, id: &str, token: &str) -> anyhow::Result<String> {
        let token: ConsistencyToken = token.parse()?;
        match users.get_at_least(id, &token, Duration::from_millis(50)).await {
            Ok(Some(user)) => Ok(user),
            Ok(None) => Ok(users.read_through(id, || load_user(id)).await?),
            Err(Behind) => Ok(load_user(id).await?), // The cache may be stale, so bypass it.
        }
    }

    async fn load_user(id: &str) -> std::io::Result<String> {
        Ok(format!("user {id}")) // Query the database here.
    }
}

// docs/guide/invalidation.md
mod invalidation_6 {
    async fn render(_: weft::Load<String>) -> std::io::Result<String> {
        Ok("<h1>News</h1>".to_owned())
    }

    async fn example(mesh: &weft::Mesh) -> anyhow::Result<()> {
        let pages = mesh.cache_builder::<String>("pages").stale_while_revalidate(true);
        let pages = pages.loader(render).soft_timeout(std::time::Duration::ZERO).build()?;
        pages.invalidate_prefix("/news/").soft().await?;

        let page = pages.fetch_marked("/news/today").await?;
        println!("{} (stale: {})", page.value, page.stale.is_some());
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_7 {
    use std::time::Duration;

    async fn example(sessions: &weft::Cache<String>) -> Result<(), weft::PublishError> {
        let login = sessions.lease("login:42");
        login.grant(Duration::from_secs(30)).await?;

        let reservation = sessions.reserve("profile:42");
        let profile = String::from("Ann"); // Read the database here.
        reservation.fill_with_options(profile, &weft::EntryOptions::new().lease("login:42"));

        login.keep_alive().await?; // Repeat every ten seconds.
        login.revoke().await?; // Or stop renewing and let it expire.
        Ok(())
    }
}

// docs/guide/invalidation.md
mod invalidation_8 {
    use weft::cache::Versioned;
    use weft::Raw;

    async fn example(mesh: &weft::Mesh) -> anyhow::Result<()> {
        let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw).build()?;

        let write = prices.begin_write("apple").await?;
        let (row_version, price) = (7, 120); // Update the database here.
        write.insert(Versioned::new(row_version, price));
        Ok(())
    }
}

// docs/guide/loading.md
mod loading_1 {
    async fn load_user(id: &str) -> std::io::Result<String> {
        Ok(format!("user {id}")) // Query the database here.
    }

    async fn user(users: &weft::Cache<String>, id: &str) -> anyhow::Result<String> {
        Ok(users.read_through(id, || load_user(id)).await?)
    }
}

// docs/guide/loading.md
mod loading_2 {
    use std::time::Duration;
    use weft::{Answer, Cache, EntryOptions};

    async fn find_team(user: &str) -> std::io::Result<Option<String>> {
        Ok(Some(format!("team of {user}"))) // Query the database here.
    }

    async fn team(teams: &Cache<Option<String>>, user: &str) -> anyhow::Result<Option<String>> {
        let load = |_| async {
            let Some(team) = find_team(user).await? else { return Ok(Answer::not_stored(None)) };
            let options = EntryOptions::new().tag(&team).ttl(Duration::from_secs(60));
            std::io::Result::Ok(Answer::with_options(Some(team), options))
        };
        Ok(teams.read_through_with(user, load).await?)
    }
}

// docs/guide/loading.md
mod loading_3 {
    fn template(cache: &weft::Cache<String>, path: &str) -> std::io::Result<String> {
        if let Some(text) = cache.get(path) {
            return Ok(text);
        }
        let reservation = cache.reserve(path);
        let text = std::fs::read_to_string(path)?;
        if !reservation.fill(text.clone()) {
            // Not cached, usually because the key was invalidated. Still usable for this request.
        }
        Ok(text)
    }
}

// docs/guide/loading.md
mod loading_4 {
    use std::time::Duration;
    use weft::Load;

    async fn read_user(id: &str) -> Result<Option<String>, std::io::Error> {
        Ok(Some(format!("user {id}")))
    }

    async fn example(mesh: &weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
        let users = mesh
            .cache_builder::<Option<String>>("users")
            .time_to_live(Duration::from_secs(60))
            .grace(Duration::from_secs(3600))
            .loader(|load: Load<Option<String>>| async move { read_user(&load.text()).await })
            .soft_timeout(Duration::from_millis(100))
            .refresh_ahead(0.8)
            .negative_ttl(Duration::from_secs(5))
            .build()?;

        let user = users.fetch_marked("42").await?;
        println!("{:?}, stale: {:?}", user.value, user.stale);
        Ok(())
    }
}

// docs/guide/loading.md
mod loading_5 {
    use weft::loading::Loader;
    use weft::{Answer, Load};

    struct Users;

    impl Loader<String> for Users {
        type Error = std::io::Error;
        const BATCH: usize = 100;

        async fn load(&self, load: Load<String>) -> Result<Answer<String>, Self::Error> {
            Ok(Answer::from(format!("user {}", load.text())))
        }

        async fn load_many(&self, loads: Vec<Load<String>>) -> Vec<Result<Answer<String>, Self::Error>> {
            // Run one query here. Return one result per key, in the same order.
            loads.iter().map(|load| Ok(Answer::from(format!("user {}", load.text())))).collect()
        }
    }

    async fn example(mesh: &weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
        let users = mesh.cache_builder::<String>("users").loader(Users).build()?;
        for user in users.fetch_many(["1", "2", "3"]).await {
            println!("{}", user?);
        }
        Ok(())
    }
}

// docs/guide/postgres.md
mod postgres_1 {
    async fn follow(mesh: &weft::Mesh, pool: &sqlx::PgPool) {
        let (namespace, channel) = ("users", "users");
        // Runs until this peer leaves the mesh, so give it a task of its own.
        weft_store::follow_postgres_tables(mesh, namespace, pool, channel, &["users"]).await;
    }
}

// docs/guide/redis.md
mod redis_1 {
    async fn example(mesh: &weft::Mesh) -> Result<(), weft::replicated::ReplicatedError> {
        let database: weft::Replicated<String> = mesh.replicated("redis0", weft::Raw).open().await?;
        assert_eq!(database.get("greeting")?.as_deref(), Some("hello"));

        // Also invalidates the key in the caches of Redis clients.
        database.set("greeting", &"goodbye".to_owned()).await?;
        Ok(())
    }
}

// docs/guide/regions.md
mod regions_1 {
    use weft::region::Gateway;
    use weft::{Key, Mesh};

    // The gateway stops when it is dropped, so the caller must keep both values.
    async fn start(key: Key, link_key: Key) -> Result<(Mesh, Gateway), Box<dyn std::error::Error>> {
        let mesh = Mesh::builder("shop")
            .region("eu")
            .separate_regions()
            .bind("10.1.0.2:7946".parse()?)
            .key(key)
            .seed("10.1.0.1:7946")
            .start()
            .await?;
        let gateway = Gateway::builder(&mesh)
            .carry(["users", "prices"])
            .link("us", link_key)
            .dial("us", "gateway.us.example:7990")
            .start()
            .await?;
        Ok((mesh, gateway))
    }
}

// docs/guide/regions.md
mod regions_2 {
    use weft::region::Stage;
    use weft::{Cache, Mesh};

    async fn example(mesh: &Mesh, users: &Cache<String>) -> Result<(), Box<dyn std::error::Error>> {
        let regions = mesh.regions().await?;

        // Wait for all regions.
        users.invalidate("ann").wait(&regions, Stage::Applied).await?;

        // Wait only for `us`. The other regions still receive the invalidation.
        users.invalidate("bob").wait(&regions, Stage::Applied).in_regions(["us"]).await?;

        // Wait for any two regions, then query the progress in each.
        let operation = users.invalidate("cat").wait(&regions, Stage::Imported).quorum(2).await?;
        println!("{}", regions.status(&operation.id).await?);

        // Wait for everything this peer has published, including replicated values.
        regions.wait(Stage::Applied).await?;
        Ok(())
    }
}

// docs/guide/regions.md
mod regions_3 {
    use std::time::Duration;
    use weft::{Cache, Mesh};

    async fn open_users(mesh: &Mesh) -> Result<Cache<String>, Box<dyn std::error::Error>> {
        let regions = mesh.regions().await?;
        let horizon = regions.horizon(["us", "ap"])?;
        let users = mesh
            .cache_builder::<String>("users")
            .max_staleness_across(&horizon, Duration::from_secs(5))
            .build()?;
        Ok(users)
    }
}

// docs/guide/regions.md
mod regions_4 {
    use weft::replicated::ReplicatedError;
    use weft::{Mesh, Raw, Replicated};

    async fn open_sessions(mesh: &Mesh) -> Result<Replicated<String>, ReplicatedError> {
        mesh.replicated("sessions", Raw).regions(["eu", "backup"]).open().await
    }
}

// docs/guide/replicated-values.md
mod replicated_values_1 {
    use std::time::Duration;

    async fn example(mesh: &weft::Mesh) -> Result<(), weft::replicated::ReplicatedError> {
        let carts: weft::Replicated<String> = mesh.replicated("carts", weft::Raw).open().await?;

        carts.set("ann", &"3 apples".to_owned()).ttl(Duration::from_secs(1800)).await?;
        assert_eq!(carts.get("ann")?.as_deref(), Some("3 apples"));

        carts.delete("ann").await?;
        Ok(())
    }
}

// docs/guide/replicated-values.md
mod replicated_values_2 {
    use weft::replicated::Sibling;
    use weft::Replicated;

    /// Keeps every line of every sibling.
    fn union(siblings: Vec<Sibling<String>>) -> String {
        let lines = siblings.iter().flat_map(|sibling| sibling.value.lines());
        let lines: std::collections::BTreeSet<&str> = lines.collect();
        lines.into_iter().map(|line| format!("{line}\n")).collect()
    }

    async fn example(mesh: &weft::Mesh) -> Result<(), weft::replicated::ReplicatedError> {
        let carts: Replicated<String> =
            mesh.replicated("carts", weft::Raw).resolve("union", union).open().await?;

        // Read, change and write in one call.
        carts.update("ann", |cart| Some(cart.unwrap_or_default() + "tea\n")).await?;

        // Or read now and write later, even on another peer.
        let (cart, clock) = carts.get_with_clock("ann")?.unwrap_or_default();
        carts.set("ann", &(cart + "cake\n")).after(&clock).await?;

        for sibling in carts.siblings("ann")? {
            println!("{:?} from {:?} at {:#}", sibling.value, sibling.region, sibling.clock);
        }
        Ok(())
    }
}

// docs/guide/replicated-values.md
mod replicated_values_3 {
    async fn example(mesh: &weft::Mesh) -> Result<(), weft::replicated::ReplicatedError> {
        let visits =
            mesh.replicated("visits", weft::Raw).fold("sum", |old: u64, new| old + new).open().await?;
        visits.set("home", &1).await?; // adds 1

        let scores = mesh.replicated("scores", weft::Raw).join("max", u64::max).open().await?;
        scores.set("ann", &70).await?; // keeps the highest score

        let followers = mesh.replicated::<()>("followers", weft::Raw).open_maps().await?;
        followers.set("ann", "bob", &()).await?;
        followers.remove("ann", "bob").await?;
        Ok(())
    }
}

// docs/guide/replicated-values.md
mod replicated_values_4 {
    async fn example(mesh: &weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
        let path = "/var/lib/shop/carts";
        let carts = mesh.replicated::<String>("carts", weft::Raw).restore(path).open().await?;

        // Periodically, and at shutdown:
        let checkpoint = mesh.checkpoint(&[carts.namespace()]).await.remove(0)?;
        tokio::task::spawn_blocking(move || checkpoint.write_to(path)).await??;
        Ok(())
    }
}

// docs/guide/sinks.md
mod sinks_1 {
    use weft_broker::sink::{HttpSink, SinkRunner};

    async fn purge_cdn(mesh: &weft::Mesh, token: &str) -> anyhow::Result<SinkRunner> {
        let sink = HttpSink::new("https://cdn.internal/pages/{key}")?
            .method("PURGE")?
            .header("Authorization", token)?;
        Ok(SinkRunner::builder("cdn", "pages", sink).start(mesh).await?)
    }
}

// docs/guide/sinks.md
mod sinks_2 {
    use weft_broker::BrokerError;
    use weft_broker::sink::{Accepts, Batch, Receipt, Sink, SinkInfo};

    struct Printer;

    impl Sink for Printer {
        fn info(&self) -> SinkInfo {
            SinkInfo::new("stdout", Accepts::Keys)
        }

        async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
            let Batch::Keys(keys) = batch else { return Err(BrokerError::misconfigured("not keys")) };
            for (index, key) in keys.iter().enumerate() {
                match std::str::from_utf8(key) {
                    Ok(key) => println!("delete {key:?}"),
                    Err(error) => receipt.refuse(index, error),
                }
            }
            Ok(())
        }
    }
}

// docs/guide/stores.md
mod stores_1 {
    use std::time::Duration;
    use weft_store::{SqlStore, StoredCache};

    async fn example(mesh: &weft::Mesh, pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
        let store = SqlStore::postgres(pool, "weft_sessions").await?;
        let sessions = StoredCache::builder(mesh.cache_builder("sessions"), store, weft::Raw).build()?;

        sessions.put_for("7f3a", "ann".to_owned(), Duration::from_secs(3600)).await?;
        assert_eq!(sessions.fetch("7f3a").await?.as_deref(), Some("ann"));
        sessions.delete("7f3a").await?;
        Ok(())
    }
}

// docs/guide/stores.md
mod stores_2 {
    use weft_store::StoredCache;

    async fn example(users: &StoredCache<String>) -> Result<(), Box<dyn std::error::Error>> {
        let warmed = users.warm_up().prefix("staff:").limit(10_000).run().await?;
        println!("cached {} values", warmed.cached);

        let checked = users.compare().per_second(500).heal().run().await?;
        println!("{} of {} entries differed", checked.differences, checked.entries);
        Ok(())
    }
}

// docs/guide/stores.md
mod stores_3 {
    use std::time::Duration;
    use weft_store::StoredCache;

    fn maintain(users: StoredCache<String>) -> tokio::task::JoinHandle<()> {
        tokio::spawn(async move {
            let keep_warm = users.warm_up().hot(1_000).every(Duration::from_secs(20));
            let check = users.compare().heal().every(Duration::from_secs(300));
            tokio::join!(keep_warm, check);
        })
    }
}

// docs/guide/strong.md
mod strong_1 {
    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let mesh = weft::Mesh::standalone("shop").start().await?;
        let config = mesh.strong::<String>("config", weft::Raw).build()?;

        let revision = config.put("theme", &"dark".to_owned()).await?;
        let theme = config.get("theme").await?.expect("the value was written");
        assert_eq!((theme.value.as_str(), theme.revision), ("dark", revision));
        Ok(())
    }
}

// docs/guide/strong.md
mod strong_2 {
    use weft::strong::{Error, Strong};

    async fn next_invoice_number(counters: &Strong<u64>) -> Result<u64, Error> {
        loop {
            let current = counters.get("invoice").await?;
            let (number, revision) = current.map_or((0, 0), |found| (found.value, found.revision));
            match counters.compare_and_swap("invoice", revision, &(number + 1)).await {
                Err(Error::Conflict(_)) => continue, // Another peer was first.
                result => return result.map(|_| number + 1),
            }
        }
    }
}

// docs/guide/strong.md
mod strong_3 {
    use weft::strong::{Compare, Op};

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let mesh = weft::Mesh::standalone("bank").start().await?;
        let accounts = mesh.strong::<u64>("accounts", weft::Raw).build()?;
        let revision = accounts.put("ann", &100).await?;

        let transfer = accounts
            .txn()
            .when([Compare::revision("ann", revision), Compare::absent("bob")])
            .and_then([Op::put("ann", &70), Op::put("bob", &30)])
            .or_else([Op::get("ann"), Op::get("bob")]);
        assert!(transfer.commit().await?.succeeded);
        Ok(())
    }
}

// docs/guide/strong.md
mod strong_4 {
    use std::time::Duration;

    async fn upload_backup(fencing_token: u64) { /* ... */ }

    async fn back_up(mesh: &weft::Mesh) -> Result<(), weft::strong::Error> {
        let guard = mesh.lock("backup").ttl(Duration::from_secs(30)).acquire().await?;
        tokio::select! {
            () = upload_backup(guard.token()) => {}
            () = guard.lost() => eprintln!("the lock was lost, so the backup was abandoned"),
        }
        guard.release().await
    }
}

// docs/guide/strong.md
mod strong_5 {
    use weft::strong::Error;

    async fn run_scheduler(fencing_token: u64) { /* ... */ }

    async fn campaign(mesh: &weft::Mesh, own_address: &str) -> Result<(), Error> {
        let leadership = mesh.election("scheduler").campaign(own_address).await?;
        tokio::select! {
            () = run_scheduler(leadership.token()) => {}
            () = leadership.lost() => {}
        }
        leadership.release().await
    }

    async fn follow(mesh: &weft::Mesh) -> Result<(), Error> {
        let mut observer = mesh.election("scheduler").observe();
        loop {
            match observer.next().await? {
                Some(leader) => println!("the scheduler is at {:?}", leader.value),
                None => println!("there is no scheduler"),
            }
        }
    }
}

// docs/guide/strong.md
mod strong_6 {
    use weft::strong::{Error, Strong};

    fn feature_flags(mesh: &weft::Mesh) -> Result<Strong<String>, Error> {
        mesh.strong("flags", weft::Raw).leased_reads(10_000).build() // Caches up to 10,000 keys.
    }
}

// docs/guide/testing.md
mod testing_1 {
    use weft::Mesh;

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let mesh = Mesh::standalone("test").start().await?;
        let users = mesh.cache::<String>("users")?;

        let load = async || Ok::<_, std::io::Error>("Ada".to_owned());
        users.read_through("user:1", load).await?;
        assert_eq!(users.get("user:1").as_deref(), Some("Ada"));

        users.invalidate("user:1").await?;
        assert_eq!(users.get("user:1"), None);
        Ok(())
    }
}

// docs/guide/testing.md
mod testing_2 {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
    use std::time::Duration;
    use weft::Mesh;

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let seconds = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&seconds);
        let mesh = Mesh::standalone("test")
            .clock(move || Duration::from_secs(clock.load(SeqCst)))
            .start()
            .await?;
        let users = mesh.cache_builder::<u32>("users").time_to_live(Duration::from_secs(60)).build()?;
        users.reserve("ann").fill(7);

        seconds.store(59, SeqCst);
        assert_eq!(users.get("ann"), Some(7));
        seconds.store(61, SeqCst);
        assert_eq!(users.get("ann"), None);
        Ok(())
    }
}

// docs/guide/testing.md
mod testing_3 {
    use weft::Mesh;

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let any_port = "127.0.0.1:0".parse()?;
        let a = Mesh::builder("test").name("a").bind(any_port).start().await?;
        let seed = a.status().addr.to_string();
        let b = Mesh::builder("test").name("b").bind(any_port).seed(&seed).start().await?;
        for mesh in [&a, &b] {
            mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
        }

        let users_a = a.cache::<u32>("users")?;
        let users_b = b.cache::<u32>("users")?;
        users_b.reserve("ann").fill(1);

        users_a.invalidate("ann").acked(1).await?;
        assert_eq!(users_b.get("ann"), None);

        b.leave().await;
        a.leave().await;
        Ok(())
    }
}

// docs/guide/testing.md
mod testing_4 {
    use std::time::Duration;
    use weft::sim::Sim;
    use weft::{Cache, CacheError, Mesh};

    /// A service that may serve a price for at most five seconds after it has changed.
    struct Prices(Cache<u32>);

    impl Prices {
        fn new(mesh: &Mesh) -> Result<Self, CacheError> {
            mesh.cache_builder("prices").max_staleness(Duration::from_secs(5)).build().map(Self)
        }

        async fn get(&self, item: &str, in_database: u32) -> u32 {
            self.0.read_through(item, async || Ok::<_, std::io::Error>(in_database)).await.unwrap()
        }
    }

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let mut sim = Sim::new(7);
        let [a, b] = ["a", "b"].map(|name| {
            let builder = Mesh::builder("shop").horizon_policy(weft::mesh::HorizonPolicy::Strict);
            let peer = sim.start_mesh(builder.name(name).seed("a:7946"));
            sim.mesh(peer)
        });
        let prices = Prices::new(&b)?;
        sim.run_for(Duration::from_secs(3));
        assert_eq!(sim.block_on(prices.get("tea", 10)), 10);

        // The price changes while the hosts are apart. The old one is served only within the bound.
        sim.split(&[0], &[1], true);
        sim.block_on(a.invalidate("prices", "tea"))?;
        assert_eq!(sim.block_on(prices.get("tea", 12)), 10);
        sim.run_for(Duration::from_secs(6));
        assert_eq!(sim.block_on(prices.get("tea", 12)), 12);

        sim.mend();
        sim.run_until("the mesh heals", Duration::from_secs(40), Sim::agree);
        Ok(())
    }
}

// docs/guide/testing.md
mod testing_5 {
    use std::time::Duration;
    use weft::sim::history::{Observed, Step, Transaction};
    use weft::sim::{History, Sim};

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let (mut sim, mut history) = (Sim::new(7), History::default());
        let names = ["a", "b", "c"];
        let peers = names.map(|name| sim.start(name));
        peers.iter().for_each(|&peer| sim.start_voter(peer, &names));
        let writer = sim.strong_client(peers[0]).strong::<u64>("stock", weft::Raw).build()?;
        let reader = sim.strong_client(peers[1]).strong::<u64>("stock", weft::Raw).build()?;
        sim.links_mut().loss = 0.1;

        for count in 0..10 {
            let put = history.begin(sim.now(), Transaction::of(Step::Put("tea".into(), count)));
            // Leave a failed write open: it may still take effect.
            if sim.block_on(writer.put("tea", &count)).is_ok() {
                history.complete(put, sim.now(), true, vec![Observed::Written]);
            }
            sim.run_for(Duration::from_millis(1)); // Calls that share an instant count as concurrent.
            let get = history.begin(sim.now(), Transaction::of(Step::Get("tea".into())));
            if let Ok(found) = sim.block_on(reader.get("tea")) {
                let value = found.map(|found| found.value);
                history.complete(get, sim.now(), true, vec![Observed::Value(value)]);
            }
        }
        history.check(Duration::from_secs(60))?;
        Ok(())
    }
}

// docs/guide/tiers.md
mod tiers_1 {
    use weft::cache::{Policy, Tier, Versioned};
    use weft::Raw;

    async fn example(mesh: &weft::Mesh) -> anyhow::Result<()> {
        let shop = mesh
            .cache_builder::<Versioned<u64>>("shop")
            .push(Raw)
            .tier(Tier::Lazy)
            .policy("price/*", Policy::new().tier(Tier::Async))
            .policy("recall/*", Policy::new().tier(Tier::Immediate))
            .build()?;

        let save = async || Ok::<_, std::io::Error>(Versioned::new(7, 1)); // Update the database here.
        shop.write_through("recall/42", save).await?; // No live peer has the old value now.
        println!("{}", shop.explain("price/42")); // async: the key's policy sets this tier
        Ok(())
    }
}

// docs/guide/tiers.md
mod tiers_2 {
    use weft::cache::{Plan, Tier, WriteFacts};
    use weft::invalidation::Priority;

    fn accounts(mesh: &weft::Mesh) -> Result<weft::Cache<String>, weft::CacheError> {
        mesh.cache_builder::<String>("accounts")
            .strategy(|key: &[u8], facts: &WriteFacts| {
                if key.ends_with(b"/locked") {
                    Plan::new(Tier::Immediate, "locks must not lag").priority(Priority::High).quorum(2)
                } else {
                    Plan::new(facts.tier, "as configured")
                }
            })
            .build()
    }
}

// docs/guide/watching.md
mod watching_1 {
    use weft::{Mesh, WatchEvent, WatchFilter};

    async fn print_changes(mesh: &Mesh) {
        let mut watch = mesh.watch(WatchFilter::namespace("users")).await;
        while let Some(event) = watch.next().await {
            match event {
                WatchEvent::Applied(record) => {
                    println!("{:?} {:016x} from {}", record.kind, record.hash, record.origin);
                }
                WatchEvent::Flushed(flush) => println!("caches flushed: {}", flush.reason),
                WatchEvent::Lagged { origin, from, to, .. } => {
                    println!("missed records {from} to {to} from {origin}");
                }
                _ => {}
            }
        }
    }
}

// docs/guide/watching.md
mod watching_2 {
    use std::path::Path;

    use weft::{Mesh, WatchFilter};

    async fn follow(mesh: &Mesh, checkpoint: &Path) -> anyhow::Result<()> {
        let mut filter = WatchFilter::namespace("pages");
        if checkpoint.try_exists()? {
            filter = filter.after(std::fs::read_to_string(checkpoint)?.parse()?);
        }
        let mut watch = mesh.watch(filter).await;
        loop {
            if let Some(cursor) = watch.cursor() {
                // Rename into place, so that a crash cannot leave a partial cursor.
                let temporary = checkpoint.with_extension("new");
                std::fs::write(&temporary, cursor.to_string())?;
                std::fs::rename(&temporary, checkpoint)?;
            }
            let Some(event) = watch.next().await else { return Ok(()) };
            println!("{event:?}"); // Handle the event before saving the next cursor.
        }
    }
}

// docs/operations/deployment.md
mod deployment_1 {
    use weft_agent::admin::AdminInterface;

    async fn serve_admin(mesh: &weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
        let admin = AdminInterface::bind(mesh, ([127, 0, 0, 1], 7980), None).await?;
        tokio::spawn(admin.serve());
        Ok(())
    }
}

// docs/operations/deployment.md
mod deployment_2 {
    use axum::Router;
    use weft_agent::admin::{self, AdminError, Auth};

    fn with_admin(app: Router, mesh: &weft::Mesh, token: &str) -> Result<Router, AdminError> {
        Ok(app.nest_service("/weft", admin::router(mesh, Auth::token(token)?)))
    }
}

// docs/operations/security.md
mod security_1 {
    async fn start() -> Result<weft::Mesh, Box<dyn std::error::Error>> {
        let builder = weft::Mesh::builder("shop").bind("10.0.0.5:7946".parse()?);
        Ok(builder.key_file("/etc/weft/key").seed("weft.internal:7946").start().await?)
    }
}

// docs/operations/security.md
mod security_2 {
    use weft::{Key, Mesh};

    async fn rotate(mesh: &Mesh, old: &Key, new: &Key) -> Result<(), Box<dyn std::error::Error>> {
        // Complete each step on every peer before starting the next.
        mesh.add_key(new.clone()).await?;
        mesh.use_key(new.id()).await?;
        mesh.drop_key(old.id()).await?;
        Ok(())
    }
}
