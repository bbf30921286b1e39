//! Holds the tree to the house's rules: who sees whom, sizes, heads of files, words.
//!
//! Each rule is a function from a source to complaints. It is run over the whole tree, and over
//! planted breaches, which it has to find. The tables below are the map of `docs/ARCHITECTURE.md`
//! in a form that a machine can check: a new module gets a row here, with what it may see.

use std::path::Path;

mod imports;
mod planted;
mod rules;
mod source;

use imports::{Module, Sees};
use source::Source;

/// The core: lower never sees higher. Siblings of one level see each other only where they are
/// plain vocabulary, or parts of one thing.
const PROTO: &[Module] = &[
    core("id", 0, true),
    core("time", 0, true),
    core("limits", 0, true),
    core("error", 0, true),
    core("range_set", 0, true),
    core("shards", 0, true),
    core("rng", 0, true),
    core("key", 0, true),
    core("clock", 1, false),
    core("wire", 2, false),
    core("member", 3, false),
    core("stream", 3, false),
    core("admit", 3, false),
    core("spread", 4, false),
    core("repair", 4, false),
    core("horizon", 4, false),
    core("event", 6, true),
    core("node", 6, true),
    // Sees everything, as a stranger does; nothing sees it.
    core("hostile", 7, false),
];

const fn core(name: &'static str, level: u8, siblings: bool) -> Module {
    Module { name, sees: Sees::Below { level, siblings }, closed: &[] }
}

const NO_PROTO: (&str, &str) = ("weft_proto", "it knows nothing of the protocol");
const NO_TOKIO: (&str, &str) = ("tokio", "it runs on any thread, with or without a runtime");

/// What the cache may not use of the core, and why.
const CACHE_CLOSED: &[(&str, &str)] = &[
    NO_TOKIO,
    ("weft_proto::wire", "the cache knows the core's ids and clocks only"),
    ("weft_proto::member", "the cache knows the core's ids and clocks only"),
    ("weft_proto::stream", "the cache knows the core's ids and clocks only"),
    ("weft_proto::spread", "the cache knows the core's ids and clocks only"),
    ("weft_proto::repair", "the cache knows the core's ids and clocks only"),
    ("weft_proto::horizon", "the cache knows the core's ids and clocks only"),
    ("weft_proto::node", "the cache knows the core's ids and clocks only"),
    ("weft_proto::event", "the cache knows the core's ids and clocks only"),
];

/// The library.
const LIBRARY: &[Module] = &[
    Module { name: "text", sees: Sees::Only(&[]), closed: &[NO_PROTO, NO_TOKIO] },
    Module { name: "file", sees: Sees::Only(&["text"]), closed: &[NO_PROTO, NO_TOKIO] },
    Module { name: "log", sees: Sees::Only(&[]), closed: &[NO_PROTO, NO_TOKIO] },
    Module { name: "trace", sees: Sees::Only(&["log"]), closed: &[NO_TOKIO] },
    Module { name: "net", sees: Sees::Only(&["log"]), closed: &[NO_PROTO] },
    Module { name: "directory", sees: Sees::Only(&["log"]), closed: &[NO_PROTO] },
    Module { name: "view", sees: Sees::Only(&[]), closed: &[] },
    Module { name: "watch", sees: Sees::Only(&[]), closed: &[] },
    Module { name: "coherence", sees: Sees::Only(&["file", "log", "text", "trace"]), closed: &[] },
    Module { name: "peer", sees: Sees::Only(&["coherence", "log", "trace"]), closed: &[NO_TOKIO] },
    Module {
        name: "run",
        sees: Sees::Only(&[
            "coherence",
            "directory",
            "file",
            "log",
            "net",
            "peer",
            "text",
            "view",
            "watch",
        ]),
        closed: &[],
    },
    Module {
        name: "mesh",
        sees: Sees::Only(&["coherence", "directory", "log", "net", "run", "view", "watch"]),
        closed: &[],
    },
    Module { name: "presets", sees: Sees::Only(&["coherence", "mesh"]), closed: &[NO_TOKIO] },
    Module {
        name: "region",
        sees: Sees::Only(&["coherence", "log", "mesh", "view", "watch"]),
        closed: &[],
    },
    Module {
        name: "hostile",
        sees: Sees::Only(&["coherence", "directory", "region"]),
        closed: &[],
    },
    Module { name: "compat", sees: Sees::Only(&["coherence", "mesh", "sim", "view"]), closed: &[] },
    // Drives the real core and cache, and nothing that waits.
    Module {
        name: "sim",
        sees: Sees::Only(&["coherence", "compat", "peer", "region", "watch"]),
        closed: &[NO_TOKIO],
    },
];

/// The agent. To it the library is a dependency like others.
const AGENT: &[Module] = &[
    Module { name: "config", sees: Sees::Only(&["http", "telemetry"]), closed: &[NO_TOKIO] },
    Module { name: "journal", sees: Sees::Only(&[]), closed: &[NO_PROTO, NO_TOKIO] },
    Module { name: "telemetry", sees: Sees::Only(&[]), closed: &[] },
    Module { name: "http", sees: Sees::Only(&["telemetry"]), closed: &[] },
    Module { name: "admin", sees: Sees::Only(&["http"]), closed: &[] },
    Module {
        name: "cli",
        sees: Sees::Only(&["config", "http", "journal", "telemetry"]),
        closed: &[],
    },
    Module { name: "hostile", sees: Sees::Only(&["config", "http"]), closed: &[] },
];

/// The stores, and the caches over them.
const STORE: &[Module] = &[
    Module { name: "store", sees: Sees::Only(&[]), closed: &[NO_PROTO, NO_TOKIO] },
    Module { name: "memory", sees: Sees::Only(&["store"]), closed: &[NO_PROTO] },
    Module { name: "file", sees: Sees::Only(&["store"]), closed: &[NO_PROTO] },
    Module { name: "redis", sees: Sees::Only(&["store"]), closed: &[NO_PROTO] },
    Module { name: "sql", sees: Sees::Only(&["store"]), closed: &[NO_PROTO] },
    Module { name: "suite", sees: Sees::Only(&["memory", "store"]), closed: &[NO_PROTO] },
    Module { name: "calls", sees: Sees::Only(&["store"]), closed: &[NO_PROTO] },
    Module { name: "follow", sees: Sees::Only(&["redis"]), closed: &[NO_PROTO] },
    Module {
        name: "presets",
        sees: Sees::Only(&["cache", "redis", "sql"]),
        closed: &[NO_PROTO, NO_TOKIO],
    },
    Module { name: "cache", sees: Sees::Only(&["calls", "memory", "store"]), closed: &[NO_PROTO] },
];

fn tree(folders: &[&str]) -> Vec<Source> {
    let sources = source::read_tree(Path::new(env!("CARGO_MANIFEST_DIR")), folders);
    assert!(sources.len() > 3, "found almost nothing under {folders:?}");
    sources
}

const ALL: &[&str] =
    &["src", "proto/src", "cache/src", "store/src", "agent/src", "sim/src", "bench/src", "tests"];

fn hold(sources: &[Source], rule: impl Fn(&Source) -> Vec<String>) {
    let complaints: Vec<String> = sources.iter().flat_map(rule).collect();
    let count = complaints.len();
    assert!(complaints.is_empty(), "{count} to tidy up:\n{}", complaints.join("\n"));
}

#[test]
fn the_core_points_down() {
    hold(&tree(&["proto/src"]), |source| imports::check(source, "proto/src", PROTO));
}

#[test]
fn the_library_points_down() {
    hold(&tree(&["src"]), |source| imports::check(source, "src", LIBRARY));
}

#[test]
fn the_cache_knows_no_mesh() {
    hold(&tree(&["cache/src"]), |source| imports::closed(source, "cache", CACHE_CLOSED));
}

#[test]
fn the_agent_points_down() {
    hold(&tree(&["agent/src"]), |source| imports::check(source, "agent/src", AGENT));
}

#[test]
fn the_stores_point_down() {
    hold(&tree(&["store/src"]), |source| imports::check(source, "store/src", STORE));
}

#[test]
fn files_say_what_they_are_for() {
    hold(&tree(ALL), rules::head);
}

#[test]
fn files_are_short() {
    hold(&tree(ALL), rules::file_length);
}

#[test]
fn functions_are_short() {
    hold(&tree(ALL), rules::function_length);
}

#[test]
fn banned_words_are_absent() {
    // The rules' own files hold the words as data, in strings, which are not looked into.
    hold(&tree(ALL), rules::banned);
}
