//! Strong mode: compare-and-swap, a lock with a fencing token, and an election.
//!
//! The mesh is standalone, so it is its own voter. The same calls work across processes in a mesh
//! that has `MeshBuilder::voters`.
//!
//! Run it with `cargo run --example strong --features strong`.

use weft::strong::{Compare, Error, Op};
use weft::{Mesh, Raw};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mesh = Mesh::standalone("example").start().await?;
    let stock = mesh.strong::<u64>("stock", Raw).build()?;

    // Two buyers have read the same revision. Only the first gets the last ticket.
    let revision = stock.put("tickets", &1).await?;
    for buyer in ["Ann", "Bob"] {
        match stock.compare_and_swap("tickets", revision, &0).await {
            Ok(_) => println!("{buyer} bought the last ticket"),
            Err(Error::Conflict(_)) => println!("{buyer} was too late"),
            Err(error) => return Err(error.into()),
        }
    }

    // A transaction can require a lock, so a holder that has lost it cannot write.
    let guard = mesh.lock("restock").acquire().await?;
    println!("holding the lock with fencing token {}", guard.token());
    let restock = stock.txn().when([Compare::holds(&guard)]).and_then([Op::put("tickets", &100)]);
    assert!(restock.commit().await?.succeeded);
    guard.release().await?;

    // An election is a lock whose holder publishes a value.
    let election = mesh.election("scheduler");
    let leadership = election.campaign("10.0.0.7:8080").await?;
    if let Some(leader) = election.leader().await? {
        println!("the scheduler is at {}", leader.value.escape_ascii());
    }
    leadership.release().await?;

    mesh.leave().await;
    Ok(())
}
