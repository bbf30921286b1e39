"""The benchmarks behind the page, and the tools that they need."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Benchmark:
    # A Bash command, run in the repository's root and shown on the page.
    command: str
    needs: tuple[str, ...] = ()
    # Runs first, in the same shell.
    setup: str = ":"
    # Names of the SVG files to publish. With more than one, --plot takes a directory.
    plots: tuple[str, ...] = ()
    # If the output has this text, exit code 1 means only that a target was missed.
    completion_text: str | None = None


REDIS, NATS, VALKEY, ETCD = "redis-server", "nats-server", "valkey-server", "etcd"
# The compared systems, whose versions the page states.
SERVERS = {REDIS: "Redis", NATS: "NATS", VALKEY: "Valkey", ETCD: "etcd"}
DEFAULT_REMEDY = "run scripts/install-tools.sh"
REMEDIES = {
    "root": "run as root, which network namespaces require",
    "traces": "pass --traces DIR, a directory of NAME.u32.zst files",
    "cargo": "install Rust from https://rustup.rs",
    ETCD: "install Debian's etcd-server",
    VALKEY: "install valkey-server from conda-forge, and append its directory to PATH",
}

LOCAL = "scripts/bench-local.sh"
MEMORY = "scripts/bench-memory.sh --only"
SIM = "cargo run --release -p weft-sim --"
JSON = "--output json"
SYSTEMS = "--systems weft-sealed,nats,redis"
CACHE_PLOTS = (
    "hot_borrow",
    "zipf_resident",
    "mixed_95_5",
    "mixed_80_20",
    "storm",
    "bytes_per_entry",
)
SERVICE_SCENARIOS = (
    "idle_ttl",
    "ttl_hit_1k",
    "ttl_hit_10k",
    "ttl_hit_10k_default",
    "load_miss",
    "mixed_80_20_struct",
)
RELEASE_AGENT = """
[[ -n ${WEFT_BINARY:-} ]] || cargo build --release -p weft-agent --bin weft
export WEFT=${WEFT_BINARY:-${CARGO_TARGET_DIR:-target}/release/weft}"""

# In running order, with the longest runs last.
BENCHMARKS = {
    "service": Benchmark(f"scripts/bench-cache.sh --only {','.join(SERVICE_SCENARIOS)} {JSON}"),
    "miss-cost": Benchmark(
        "scripts/miss-cost.sh",
        ("cargo", "valgrind"),
        setup="[[ -n ${WEFT_SIM:-} ]] || scripts/test-simulator.sh scripted",
    ),
    "packets": Benchmark("cargo test -p weft-proto --lib -- --nocapture costs_of", ("cargo",)),
    "cache": Benchmark(
        f"scripts/bench-cache.sh --only {','.join(CACHE_PLOTS)},hot_clone,ttl_cost,own_costs"
        f" {JSON}",
        plots=CACHE_PLOTS,
    ),
    "invalidation": Benchmark(f"{LOCAL} --rate 0,10000,1000 --seconds 2 {JSON}", (NATS, REDIS)),
    "hosts": Benchmark(
        f"{LOCAL} --network 250us --seconds 2 {SYSTEMS} {JSON}", (NATS, REDIS, "root")
    ),
    "replicated": Benchmark(f"{LOCAL} replicated", (REDIS,), plots=("writes",)),
    "redis": Benchmark(
        f"scripts/bench-resp.sh {JSON}",
        (REDIS, "redis-benchmark"),
        setup="scripts/test-clients.sh install",
    ),
    "valkey": Benchmark(
        f"scripts/bench-resp.sh --server {VALKEY} --only get,set,set-10kb,set-1mb,forwarded {JSON}",
        (VALKEY, "redis-benchmark"),
    ),
    "staleness": Benchmark(f"{LOCAL} staleness {JSON}", (REDIS, "cargo")),
    "source": Benchmark("scripts/bench-source.sh", ("cargo",)),
    "failover": Benchmark(f"{LOCAL} regions"),
    "regions": Benchmark(
        f"{LOCAL} --peers 4 --publishers 2 --systems weft,weft-regions,nats,nats-regions"
        f" --rate 1000,0 --seconds 2 --rounds 3 {JSON}",
        (NATS,),
    ),
    "memory": Benchmark(f"{MEMORY} idle limit small changes", (REDIS,), completion_text="FLUSHALL"),
    "memory-shapes": Benchmark(f"{MEMORY} shapes", (REDIS,), completion_text="| Data"),
    "redis-costs": Benchmark(
        f"{MEMORY} edits trims sketches bitmaps save", (REDIS,), completion_text="saving"
    ),
    "sinks": Benchmark("scripts/bench-sink.sh", ("nginx", "curl")),
    "reads": Benchmark(f"{LOCAL} reads", (REDIS,), plots=("reads",)),
    "options": Benchmark(
        f"{LOCAL} --rate 1000 --seconds 2 --rounds 3 --systems weft,weft-acked,weft-watched {JSON}"
    ),
    "idle": Benchmark(f"{LOCAL} idle {JSON}"),
    "scaling": Benchmark(f"{LOCAL} scaling {JSON}"),
    "broker-throughput": Benchmark(
        f"{LOCAL} brokers --only throughput --rounds 5 {JSON}", (NATS, REDIS)
    ),
    "broker-outage": Benchmark(f"{LOCAL} brokers --only outage {JSON}", (NATS, REDIS)),
    "broker-regions": Benchmark(f"{LOCAL} brokers --only regions {JSON}", (NATS, REDIS, "kcat")),
    "dashboard": Benchmark(f"{LOCAL} dashboard"),
    "hit-ratio": Benchmark(
        f'scripts/bench-cache.sh --only hit_ratio --traces "$TRACES" {JSON}',
        ("traces",),
        plots=("hit_ratio_1", "hit_ratio_10"),
    ),
    "python": Benchmark("scripts/bench-python.sh", (REDIS, "cargo"), completion_text="packages"),
    "python-recycle": Benchmark(
        "scripts/bench-python.sh recycle", ("cargo", "root"), completion_text="Recycles"
    ),
    "browser": Benchmark(
        "scripts/test-browser.sh bench 2>&1", ("npm", "chromium", "firefox-esr"), RELEASE_AGENT
    ),
    "mesh-size": Benchmark(
        f"{SIM} scale --peers 5,50,500,1000 {JSON}", ("cargo",), plots=("scale",)
    ),
    "mesh-load": Benchmark(
        f"{SIM} scale --peers 5 --loaded 1000 {JSON}", ("cargo",), completion_text='"complete":true'
    ),
    "strong": Benchmark(f"scripts/bench-strong.sh --rounds 5 {JSON}", (ETCD, "cargo")),
    "phases": Benchmark("cargo test -p weft-cache --lib -- --nocapture hit_ratio", ("cargo",)),
    "mass-failure": Benchmark(
        "cargo test -p weft-proto --lib -- --nocapture mass_failure_is_detected", ("cargo",)
    ),
    "detection": Benchmark(
        "cargo test -p weft-mesh --lib --features planted -- --nocapture each_profile_detects",
        ("cargo",),
    ),
    # This script always runs target/debug/weft.
    "dashboard-delay": Benchmark(
        "scripts/test-dashboard.sh delay",
        ("cargo", "npm", "chromium"),
        "cargo build --target-dir target",
    ),
    "build": Benchmark("scripts/bench-build.sh", ("cargo",)),
    "churn": Benchmark(f"{SIM} churn --shrink 64", ("cargo",), plots=("churn",)),
}
