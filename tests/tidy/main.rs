//! Checks the source tree's layer order and coding conventions: `cargo test -p weft-tidy`.
//!
//! The tables below are the machine-checked form of the module map in `docs/ARCHITECTURE.md`. Each
//! lists the top-level modules of a package, lowest layer first, and a module may use only the ones
//! before it. Deeper modules need no table, but siblings must not import each other in a cycle.
//! Test code and documentation links are exempt.
//!
//! Clippy checks the remaining conventions; see the lint tables in the workspace's `Cargo.toml`.

mod boundary;
mod conventions;
mod graph;
mod layers;
mod self_test;
mod source;
mod surface;

use std::sync::LazyLock;

use boundary::Boundary;
use conventions::Ban;
use conventions::Pattern::{Paths, Word};
use graph::Graph;
use layers::{Layer, layer};
use source::Source;

/// The services of `weft-mesh`, the modules on top of them, and the one file through which the core
/// may use them. Every other module is the core.
const SERVICES: &[&str] = &["replicated", "channel", "extension", "strong", "sources", "region"];
const ON_TOP: &[&str] = &["service_api", "presets", "hostile", "sim", "status"];
const BOUNDARY: &str = "services";

fn library_layers() -> Vec<Layer> {
    /// The caching logic, which the event loop and the simulator both drive.
    const CACHING: &[&str] = &[
        "types",
        "snapshot",
        "publish",
        "mailbox",
        "rpc",
        "key_trace",
        "registry",
        "ops",
        "cache",
        "loading",
    ];
    const DRIVER: &[&str] = &["net", "directory", "view", "broker", "watch"];
    let caching_and = |modules: &[&'static str]| {
        [&["tree", "bugs", "finding", BOUNDARY], CACHING, modules].concat()
    };
    let services_and = |modules: &[&'static str]| caching_and(&[SERVICES, modules].concat());

    let mut order = vec![
        layer("tree"),
        layer("bugs"),
        layer("reserved").only(&[]),
        layer("finding").only(&[]),
        layer("text"),
        layer("file"),
        layer("log").only(&[]),
        layer("trace").only(&["log"]),
        layer("net").only(&["log"]),
        layer("directory").only(&["tree", "reserved", "log"]),
        layer("region_traffic").only(&[]),
        layer("view").only(&["finding", "region_traffic"]),
        layer("broker").only(&["log", "view"]),
        layer("watch").only(&["tree", "bugs", "reserved"]),
        layer("seeds").only(&["tree", "text", "file", "log"]),
        layer("runtime").only(&["net"]),
    ];
    order.extend(CACHING.iter().map(|name| layer(name).except(DRIVER)));
    order.extend(
        ["replicated", "channel", "extension", "strong"].map(|it| layer(it).except(DRIVER)),
    );
    order.extend([
        layer("sources").only(&["tree", "finding", "file", "log", "snapshot"]),
        layer(BOUNDARY).only(&services_and(&["view"])),
        layer("setting").only(&["tree", "text", "file", "view", "seeds", "types"]),
        layer("peer").only(&caching_and(&["log", "trace"])),
        layer("station").only(&caching_and(&[
            "reserved", "log", "text", "view", "watch", "seeds", "runtime", "peer",
        ])),
        layer("run").except(&["trace"]),
        layer("inspect").except(&["trace"]),
        layer("mesh").except(&["text", "file", "trace", "peer"]),
        layer("service_api").only(&services_and(&["mesh"])),
        layer("presets").only(&services_and(&["run", "mesh"])),
        layer("region").only(&services_and(&[
            "reserved",
            "text",
            "file",
            "log",
            "region_traffic",
            "view",
            "broker",
            "watch",
            "runtime",
            "inspect",
            "mesh",
        ])),
        layer("hostile").only(&services_and(&["directory"])),
        layer("sim").only(&services_and(&[
            "view", "watch", "seeds", "runtime", "peer", "station", "run", "inspect", "mesh",
        ])),
        // These only re-export.
        layer("codec"),
        layer("invalidation"),
        layer("status"),
    ]);
    order
}

fn proto_layers() -> Vec<Layer> {
    vec![
        layer("limits"),
        layer("error"),
        layer("time"),
        layer("id"),
        layer("range_set"),
        layer("shards"),
        layer("rng"),
        layer("key"),
        layer("clock"),
        layer("wire"),
        // Three independent state machines.
        layer("member"),
        layer("stream").except(&["member"]),
        layer("admit").except(&["member", "stream"]),
        // Three more, built on those.
        layer("spread"),
        layer("repair").except(&["spread"]),
        layer("horizon").except(&["spread", "repair"]),
        layer("event"),
        layer("node"),
        layer("hostile"),
    ]
}

fn cache_layers() -> Vec<Layer> {
    let order = [
        "sync",
        "horizon",
        "clock",
        "removal",
        "pattern",
        "raw",
        "ghost",
        "lease",
        "deadlines",
        "shard",
        "counters",
        "stats",
        "fence",
        "policy",
        "adaptive",
        "error",
        "entry",
        "settings",
        "ratios",
        "store",
        "flight",
    ];
    order.map(layer).into()
}

fn agent_layers() -> Vec<Layer> {
    vec![
        layer("telemetry").only(&[]),
        layer("http").only(&["telemetry"]),
        layer("admin").only(&["http"]),
        layer("events").only(&["http"]),
        layer("config").only(&["telemetry", "http"]),
        layer("cli").except(&["admin", "events"]),
        layer("hostile").only(&["http", "config"]),
    ]
}

fn store_layers() -> Vec<Layer> {
    vec![
        layer("store"),
        layer("deadline"),
        layer("requests"),
        layer("key_set"),
        layer("replica").only(&["key_set"]),
        layer("memory"),
        layer("file").only(&["store", "requests"]),
        layer("redis").only(&["store", "deadline", "requests", "replica"]),
        layer("sql").only(&["store", "requests", "replica"]),
        layer("suite").only(&["store", "memory"]),
        layer("client").only(&["store", "deadline", "requests", "replica"]),
        layer("follow").only(&["redis"]),
        layer("cache").only(&["store", "key_set", "replica", "memory", "client"]),
        layer("presets").only(&["redis", "sql", "cache"]),
    ]
}

fn broker_layers() -> Vec<Layer> {
    const SHARED: &[&str] = &["server_url", "tls", "hosts"];
    vec![
        layer("server_url"),
        layer("tls"),
        layer("hosts"),
        layer("memory").only(&[]),
        layer("redis").only(SHARED),
        layer("nats").only(SHARED),
        layer("kafka").only(SHARED),
        layer("open"),
        layer("sink").except(&["memory", "kafka", "open"]),
        layer("lock").except(&["memory", "kafka", "open", "sink"]),
        layer("presets").except(&["sink", "lock"]),
    ]
}

fn resp_layers() -> Vec<Layer> {
    let order = [
        "bugs", "protocol", "acl", "config", "keyspace", "rdb", "command", "script", "leader",
        "engine", "server", "hostile",
    ];
    order.map(layer).into()
}

fn strong_layers() -> Vec<Layer> {
    /// The data types, and the state machine that applies the log to them.
    const DATA: &[&str] = &[
        "limits",
        "bugs",
        "error",
        "group",
        "txn",
        "lifetimes",
        "holders",
        "request",
        "status",
        "row",
        "anchor",
        "timeline",
        "lineage",
        "disk",
        "state",
        "event",
    ];
    let mut order: Vec<_> = DATA.iter().copied().map(layer).collect();
    order.extend([
        layer("message"),
        layer("transfer"),
        layer("context"),
        layer("rivals"),
        layer("reporter"),
        layer("client"),
        layer("voter").except(&["client"]),
        layer("node"),
        // The only module that does I/O.
        layer("directory").only(DATA),
        layer("hostile"),
    ]);
    order
}

/// Every directory that is checked.
const ALL: &[&str] = &[
    "src", "proto", "cache", "store", "broker", "strong", "resp", "agent", "sim", "bench", "tests",
    "examples", "python",
];

/// The services that run in virtual time.
const SIMULATED_SERVICES: &[&str] = &[
    "src/station",
    "src/sources",
    "src/inspect",
    "src/loading",
    "src/mesh",
    "src/region",
    "broker/src/sink/backlog",
    "broker/src/sink/driver",
    "broker/src/sink/election",
    "broker/src/sink/feed",
    "broker/src/sink/keeper",
    "broker/src/sink/shared",
    "broker/src/sink/status",
    "broker/src/sink/workers",
];
/// These need the thread of a broker, which is not simulated.
const BROKER_LINKS: &[&str] = &["src/region/port", "src/region/gateway/broker_links"];

const BANS: &[Ban] = &[
    Ban {
        pattern: Paths(&["weft_proto"]),
        within: &[
            "src/text",
            "src/file",
            "src/log",
            "src/net",
            "src/directory",
            "agent/demo/src/journal",
            "store/src",
        ],
        except: &[],
        reason: "this module is independent of the protocol",
    },
    Ban {
        pattern: Paths(&[
            "weft_proto::wire",
            "weft_proto::member",
            "weft_proto::stream",
            "weft_proto::spread",
            "weft_proto::repair",
            "weft_proto::horizon",
            "weft_proto::node",
            "weft_proto::event",
        ]),
        within: &["cache/src"],
        except: &[],
        reason: "the cache uses only the protocol's identifiers and clocks",
    },
    Ban {
        pattern: Paths(&["tokio"]),
        within: &[
            "src/text",
            "src/file",
            "src/log",
            "src/trace",
            "src/channel",
            "src/extension",
            "src/peer",
            "src/presets",
            "src/sim",
            "cache/src",
            "agent/src/config",
            "agent/demo/src/journal",
            "store/src/store",
            "store/src/presets",
        ],
        // These use only channels and traits, which need no runtime.
        except: &[
            "src/peer/ack_waits",
            "src/peer/requests",
            "src/sim/executor",
            "src/sim/streams",
            "src/sim/strong_thread",
        ],
        reason: "this module must work on any thread, with or without a runtime",
    },
    Ban {
        pattern: Paths(&[
            "tokio::time",
            "tokio::task",
            "tokio::spawn",
            "tokio::net",
            "Instant::now",
            "SystemTime::now",
            "getrandom",
        ]),
        within: SIMULATED_SERVICES,
        except: BROKER_LINKS,
        reason: "use `Mesh::runtime`, so that the simulator can run this service",
    },
    Ban {
        pattern: Paths(&["thread::sleep"]),
        within: &["src", "proto/src", "cache/src", "strong/src", "resp/src", "agent/src"],
        // Commands may pace their output or poll an agent.
        except: &["agent/src/cli"],
        reason: "wait for a condition, with a deadline",
    },
    Ban {
        pattern: Paths(&["tracing"]),
        within: &["src"],
        except: &["src/log"],
        reason: "a subscriber is application code and may block; use the macros in src/log.rs",
    },
    Ban {
        pattern: Word("unbounded_channel"),
        within: ALL,
        except: &[],
        reason: "queues must be bounded by a named limit",
    },
    Ban {
        pattern: Word("unsafe"),
        within: &[
            "src",
            "proto/src",
            "cache/src",
            "strong/src",
            "resp/src",
            "agent/src",
            "sim/src",
            "python/src",
        ],
        except: &["cache/src/raw", "src/net/sys", "python/src/raw"],
        reason: "unsafe code belongs in cache/src/raw, src/net/sys or python/src/raw",
    },
    Ban {
        pattern: Paths(&["HashMap", "HashSet"]),
        within: &["proto/src", "strong/src"],
        except: &[],
        reason: "iteration order is not deterministic; use a B-tree or a sorted Vec",
    },
    Ban {
        pattern: Paths(&["std::time::Instant", "SystemTime"]),
        within: &["proto/src", "strong/src"],
        except: &[],
        reason: "take the time as a parameter, using the types in weft_proto::time",
    },
    Ban {
        pattern: Paths(&["std::net::UdpSocket", "std::thread"]),
        within: &["proto/src", "strong/src"],
        except: &[],
        reason: "the protocol does no I/O and starts no threads",
    },
    Ban {
        pattern: Paths(&["raft"]),
        within: &["strong/src"],
        except: &["strong/src/voter/consensus"],
        reason: "only the driver uses the types of raft-rs, so that it can be replaced",
    },
    Ban {
        pattern: Paths(&["redb", "std::fs"]),
        within: &["strong/src"],
        except: &["strong/src/directory"],
        reason: "the node does no I/O, so that the simulator can run it",
    },
    Ban {
        pattern: Word("tokio"),
        within: &["proto/src"],
        except: &[],
        reason: "the protocol is driven by its caller and needs no runtime",
    },
];

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| source::read(ALL));

/// Returns the part of [`SOURCES`] under `root`, because parsing takes most of these tests' time.
fn sources_in(root: &str) -> &'static [Source] {
    let prefix = format!("{root}/");
    let is_inside = |source: &Source| source.path.starts_with(&prefix);
    // They are sorted by path.
    let mut runs = SOURCES.chunk_by(|a, b| is_inside(a) == is_inside(b));
    runs.find(|run| is_inside(&run[0])).unwrap_or_else(|| panic!("add {root} to `ALL`"))
}

#[track_caller]
fn assert_none(violations: impl IntoIterator<Item = String>) {
    let violations: Vec<String> = violations.into_iter().collect();
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

#[track_caller]
fn assert_layered(root: &str, order: &[Layer]) {
    let graph = Graph::new(sources_in(root), root);
    assert!(!graph.edges.is_empty(), "no imports found under {root}");
    assert_none([layers::check_order(&graph, order), layers::check_cycles(&graph)].concat());
}

#[test]
fn library_is_layered() {
    assert_layered("src", &library_layers());
}

#[test]
fn core_reaches_services_only_through_the_boundary() {
    let boundary = Boundary {
        file: BOUNDARY,
        services: SERVICES,
        exempt: ON_TOP,
        members: &["replicas", "extensions"],
    };
    assert_none(boundary.check(sources_in("src"), "src"));
}

#[test]
fn proto_is_layered() {
    assert_layered("proto/src", &proto_layers());
}

#[test]
fn cache_is_layered() {
    assert_layered("cache/src", &cache_layers());
}

#[test]
fn agent_is_layered() {
    assert_layered("agent/src", &agent_layers());
}

#[test]
fn store_is_layered() {
    assert_layered("store/src", &store_layers());
}

#[test]
fn broker_is_layered() {
    assert_layered("broker/src", &broker_layers());
}

#[test]
fn resp_is_layered() {
    assert_layered("resp/src", &resp_layers());
}

#[test]
fn strong_is_layered() {
    assert_layered("strong/src", &strong_layers());
}

#[test]
fn tools_have_no_import_cycles() {
    let graphs = [
        "agent/demo/src",
        "sim/src",
        "bench/src",
        "bench/miss/src",
        "bench/staleness/src",
        "bench/strong/src",
    ]
    .map(|root| Graph::new(sources_in(root), root));
    assert_none(graphs.iter().flat_map(layers::check_cycles));
}

#[test]
fn files_start_with_a_header() {
    assert_none(SOURCES.iter().flat_map(conventions::check_header));
}

#[test]
fn lints_are_expected_rather_than_allowed() {
    assert_none(SOURCES.iter().flat_map(conventions::check_inner_allows));
}

#[test]
fn finding_codes_come_from_the_table() {
    assert_none(SOURCES.iter().flat_map(conventions::check_finding_codes));
}

#[test]
fn crate_root_is_not_glob_imported() {
    assert_none(SOURCES.iter().flat_map(conventions::check_root_globs));
}

#[test]
fn bugs_are_injected_without_conditional_code() {
    assert_none(SOURCES.iter().flat_map(conventions::check_injected_bugs));
}

/// A lasting refusal needs a variant of `Refusal`, for which the compiler demands a finding.
#[test]
fn redis_refusals_are_declared_in_one_place() {
    let codes = [
        "OOM command",
        "LOADING ",
        "NOREPLICAS ",
        "STALE ",
        "TRYAGAIN ",
        "MISCONF ",
        "MASTERDOWN ",
        "CLUSTERDOWN ",
        "READONLY ",
        "BUSY ",
    ];
    let is_exempt =
        |path: &str| ["/refusal.rs", "test", "simulation"].iter().any(|it| path.contains(it));
    let sources = SOURCES.iter().filter(|it| it.is_under("resp/src") && !is_exempt(&it.path));
    assert_none(sources.filter_map(|source| {
        let code = codes.iter().find(|code| source.text.contains(&format!("\"{code}")))?;
        Some(format!("{}: declare the error {code}in `Refusal`", source.path))
    }));
}

#[test]
fn banned_paths_are_not_used() {
    assert_none(BANS.iter().flat_map(|ban| SOURCES.iter().flat_map(|source| ban.check(source))));
}

/// Renaming a module must not silently lift its bans.
#[test]
fn bans_name_existing_directories() {
    let directories = BANS.iter().flat_map(|ban| ban.within.iter().chain(ban.except));
    let missing = directories.filter(|path| !SOURCES.iter().any(|source| source.is_under(path)));
    assert_none(missing.map(|path| format!("{path} has no Rust files; update `BANS`")));
}
