//! Priorities and cascading invalidation.
//!
//! A high-priority price change overtakes a bulk stock import. A cascading invalidation then
//! removes a stock level together with the page rendered from it.
//!
//! Run it with `cargo run --example shop`.

use weft::{EntryOptions, Mesh, Priority, WatchEvent, WatchFilter};

/// The number of products whose stock level the nightly import changes.
const PRODUCTS: u64 = 60_000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let any_port = "127.0.0.1:0".parse()?;
    let backend = Mesh::builder("shop").name("backend").bind(any_port).start().await?;
    let seed = backend.status().addr.to_string();
    let frontend =
        Mesh::builder("shop").name("frontend").bind(any_port).seed(&seed).start().await?;
    for mesh in [&backend, &frontend] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let catalogue = frontend.cache::<String>("catalogue")?;
    let fill = |key: &str, value: &str, options: &EntryOptions| {
        assert!(catalogue.reserve(key).fill_with_options(value.to_owned(), options));
    };
    fill("price/7", "12.00", &EntryOptions::new());
    fill("stock/7", "3 left", &EntryOptions::new());
    // The page is rendered from the stock level, so it declares a dependency on that key.
    fill("page/7", "available", &EntryOptions::new().depends_on("stock/7"));

    // The import invalidates every stock level. While those records are still queued, a price
    // changes and is sent with high priority.
    let mut watch = frontend.watch(WatchFilter::namespace("catalogue").key("price/7")).await;
    let stock: Vec<String> = (0..PRODUCTS).map(|product| format!("stock/{product}")).collect();
    backend.cache::<String>("catalogue")?.invalidate_keys(&stock).await?;
    let price = backend.invalidate("catalogue", "price/7").priority(Priority::High);
    price.reason("sale started").acked(1).await?;
    assert_eq!(catalogue.get("price/7"), None);
    while let Some(event) = watch.next().await {
        if let WatchEvent::Applied(record) = event
            && let Some(reason) = record.reason
        {
            let overtaken = PRODUCTS + 1 - record.seq;
            println!("{reason}: the price overtook {overtaken} queued stock invalidations");
            break;
        }
    }

    // The last item is sold. `cascade` also invalidates the entries that depend on the stock level.
    assert_eq!(catalogue.get("page/7").as_deref(), Some("available"));
    backend.invalidate("catalogue", "stock/7").cascade().acked(1).await?;
    assert_eq!((catalogue.get("stock/7"), catalogue.get("page/7")), (None, None));
    frontend.leave().await;
    backend.leave().await;
    Ok(())
}
