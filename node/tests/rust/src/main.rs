//! Reads and writes the table `users` through a cache without expiry, as `programs/worker.ts` does.

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use sqlx::PgPool;
use weft::{Answer, EntryOptions, Mesh, key};

const SELECT: &str = "SELECT version FROM users WHERE id = $1";
const UPDATE: &str = "UPDATE users SET version = version + 1 WHERE id = $1";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let db = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let mesh = Mesh::builder("weft").env().start().await?;
    let users = mesh.cache_builder::<i32>("users").time_to_live(Duration::MAX).build()?;
    mesh.ready().await;
    for line in std::io::stdin().lines() {
        let line = line?;
        let mut words = line.split(' ');
        let (command, loads, mut versions) = (words.next(), Cell::new(0), Vec::new());
        for id in words {
            let id: i32 = id.parse()?;
            let tag = format!("user:{id}");
            let update = sqlx::query(UPDATE).bind(id);
            match command {
                Some("read") => {
                    let load = |_| async {
                        loads.set(loads.get() + 1);
                        let version = sqlx::query_scalar(SELECT).bind(id).fetch_one(&db).await?;
                        Ok::<_, sqlx::Error>(Answer::with_options(
                            version,
                            EntryOptions::new().tag(&tag),
                        ))
                    };
                    versions.push(users.read_through_with(key(id), load).await?);
                }
                Some("write") => {
                    let write = users.begin_write(key(id)).await?;
                    update.execute(&db).await?;
                    write.invalidate();
                }
                _ => {
                    update.execute(&db).await?;
                    users.invalidate_tag(&tag).await?;
                }
            }
        }
        println!(r#"{{"versions": {versions:?}, "loads": {}}}"#, loads.get());
    }
    Ok(())
}
