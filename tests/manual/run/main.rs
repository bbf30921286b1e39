//! Runs the examples that rustdoc only compiles, because they take arguments or name fixed
//! addresses and paths. `build.rs` extracts them, and each test here supplies what one needs.

/// Evaluates to the last function of the named example.
macro_rules! example {
    ($name:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $name, ".rs"))
    };
}

mod meshes;
mod places;
mod regions;
#[expect(dead_code, reason = "shared with the tests of weft-store, which use the rest")]
#[path = "../../../store/tests/stores/servers.rs"]
mod servers;
mod stores;

use std::time::Duration;

use weft::{Mesh, MeshBuilder};

/// A deadline that only a failing test reaches.
const DEADLINE: Duration = Duration::from_secs(60);
const ANY_PORT: &str = "127.0.0.1:0";

/// The examples that no test here runs, each with the reason.
const NOT_RUN: &[(&str, &str)] = &[
    (
        "getting-started-1-create-the-project",
        "it serves until stopped; the agent's tests run it in a network namespace",
    ),
    (
        "deployment-embedded-peers",
        "it listens on a fixed port; the agent's tests cover `AdminInterface`",
    ),
];

fn peer() -> MeshBuilder {
    Mesh::builder(places::cluster()).bind(([127, 0, 0, 1], 0).into())
}

async fn start(builder: MeshBuilder) -> Mesh {
    builder.start().await.expect("start the mesh")
}

#[test]
fn every_no_run_example_has_a_test_or_a_reason() {
    let tests = [include_str!("meshes.rs"), include_str!("regions.rs"), include_str!("stores.rs")];
    let names: Vec<_> = include_str!(concat!(env!("OUT_DIR"), "/names")).lines().collect();
    let is_covered = |name: &str| {
        tests.iter().any(|text| text.contains(&format!("example!(\"{name}\")")))
            || NOT_RUN.iter().any(|(excused, _)| *excused == name)
    };
    let missing: Vec<_> = names.iter().filter(|name| !is_covered(name)).collect();
    assert!(missing.is_empty(), "remove `no_run`, add a test or list in `NOT_RUN`: {missing:?}");
    assert!(NOT_RUN.iter().all(|(name, _)| names.contains(name)), "`NOT_RUN` is out of date");
}
