"""The benchmarks behind the page, and the tools that they need."""

from dataclasses import dataclass

OPTIMISED = "root=$PWD; source scripts/lib/bench.sh; build_optimised --bins"
SIMULATOR = "cargo build --release -p weft-sim"


@dataclass(frozen=True)
class Benchmark:
    # A Bash command, run in the repository's root and shown on the page.
    command: str
    needs: tuple[str, ...] = ()
    # Bash commands that run before the first measurement, once for all benchmarks.
    builds: tuple[str, ...] = (OPTIMISED,)
    # Names of the SVG files to publish. With more than one, --plot takes a directory.
    plots: tuple[str, ...] = ()
    # If the output has this text, exit code 1 means only that a target was missed.
    completion_text: str | None = None


REDIS, NATS, VALKEY, ETCD = "redis-server", "nats-server", "valkey-9.1", "etcd"
# The compared systems, whose versions the page states.
SERVERS = {REDIS: "Redis", NATS: "NATS", VALKEY: "Valkey", ETCD: "etcd"}
DEFAULT_REMEDY = "run scripts/install-tools.sh"
REMEDIES = {
    "root": "run as root, which network namespaces require",
    "traces": "pass --traces DIR, a directory of NAME.u32.zst files",
    ETCD: "install Debian's etcd-server",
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
DEFAULT_SCENARIOS = (
    "default_hit_1k",
    "default_hit_10k",
    "default_read_through",
    "default_reload",
    "default_mixed",
    "default_memory",
)
LIST_SCENARIOS = "queue,list-cpu"
SERVICE_SCENARIOS = (
    "ttl_hit_1k",
    "ttl_hit_10k",
    "ttl_hit_10k_default",
    "load_miss",
    "mixed_80_20_struct",
)

# Takes hours and does not depend on the hardware, so it runs only on request.
CHURN = "churn"
# In running order, ending with those whose results do not depend on the hardware.
BENCHMARKS = {
    "staleness": Benchmark(
        f"{LOCAL} staleness {JSON}",
        (REDIS, "npm"),
        builds=(f"{LOCAL} staleness --help > /dev/null",),
    ),
    # The transports share their rounds, because a machine drifts by more than they differ.
    "invalidation": Benchmark(
        f"{LOCAL} --rate 0,10000,1000 --seconds 2 {SYSTEMS},weft,weft-redis,weft-nats {JSON}",
        (NATS, REDIS),
    ),
    "many-keys": Benchmark(f"{LOCAL} --rate 0 --keys-per-call 100 {SYSTEMS} {JSON}", (NATS, REDIS)),
    "send-interval": Benchmark(
        f"{LOCAL} --rate 1000 --seconds 2 --send-interval 4ms {SYSTEMS} {JSON}", (NATS, REDIS)
    ),
    "hosts": Benchmark(
        f"{LOCAL} --network 250us --seconds 2 {SYSTEMS} {JSON}", (NATS, REDIS, "root")
    ),
    "regions": Benchmark(
        f"{LOCAL} --peers 4 --publishers 2 --systems weft,weft-regions,nats,nats-regions"
        f" --rate 1000,0 --seconds 2 --rounds 3 {JSON}",
        (NATS,),
    ),
    "failover": Benchmark(f"{LOCAL} regions"),
    "idle": Benchmark(f"{LOCAL} idle {JSON}"),
    "source": Benchmark("scripts/bench-source.sh"),
    "defaults": Benchmark(
        f"scripts/bench-cache.sh --only {','.join(DEFAULT_SCENARIOS)} --threads 1 {JSON}"
    ),
    "service": Benchmark(f"scripts/bench-cache.sh --only {','.join(SERVICE_SCENARIOS)} {JSON}"),
    "cache": Benchmark(
        f"scripts/bench-cache.sh --only {','.join(CACHE_PLOTS)},hot_clone {JSON}", plots=CACHE_PLOTS
    ),
    "reads": Benchmark(f"{LOCAL} reads", (REDIS,), plots=("reads",)),
    "python": Benchmark(
        "scripts/bench-python.sh",
        (REDIS,),
        builds=("scripts/bench-python.sh --help > /dev/null",),
        completion_text="packages",
    ),
    "node": Benchmark(
        "scripts/test-node.sh bench",
        (REDIS, "npm"),
        builds=("cargo build --locked",),
        completion_text="packages",
    ),
    "replicated": Benchmark(f"{LOCAL} replicated", (REDIS,), plots=("writes",)),
    "redis": Benchmark(
        f"scripts/bench-resp.sh --skip {LIST_SCENARIOS} {JSON}",
        (REDIS, "redis-benchmark"),
        builds=(OPTIMISED, "scripts/test-clients.sh install"),
    ),
    "lists": Benchmark(f"scripts/bench-resp.sh --only {LIST_SCENARIOS} {JSON}", (REDIS,)),
    "valkey": Benchmark(
        f"scripts/bench-resp.sh --server {VALKEY} --only get,set,set-10kb,set-1mb,forwarded {JSON}",
        (VALKEY, "redis-benchmark"),
    ),
    "strong": Benchmark(f"scripts/bench-strong.sh --rounds 5 {JSON}", (ETCD,)),
    "memory": Benchmark(
        f"{MEMORY} idle limit small", (REDIS,), completion_text="900,000 sorted sets"
    ),
    "memory-shapes": Benchmark(f"{MEMORY} shapes", (REDIS,), completion_text="| Data"),
    "hit-ratio": Benchmark(
        f'scripts/bench-cache.sh --only hit_ratio --traces "$TRACES" {JSON}',
        ("traces",),
        plots=("hit_ratio_1", "hit_ratio_10"),
    ),
    "mesh-size": Benchmark(
        f"{SIM} scale --peers 5,50,500,1000 --loaded 1000 {JSON}",
        builds=(SIMULATOR,),
        plots=("scale",),
        completion_text='"complete":true',
    ),
    CHURN: Benchmark(f"{SIM} churn --shrink 64", builds=(SIMULATOR,), plots=("churn",)),
}
