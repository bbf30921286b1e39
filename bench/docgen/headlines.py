"""Renders the README's figures, which are a selection of those in docs/benchmarks.md."""

import json
import re
from collections.abc import Callable, Mapping

from .markdown import cell, table
from .tables import at, json_lines, systems_in

# The README's headings for some of the staleness benchmark's systems and faults.
SYSTEMS = {
    "Weft in Rust": "Weft in Rust",
    "Weft in Python": "In Python",
    "Weft in Node.js": "In Node.js",
    "Weft in Rust, with a source": "Weft following PostgreSQL",
    "moka with Redis Pub/Sub": "moka with Redis Pub/Sub",
}
FAULTS = {
    "Racing loads": "A load races with a write",
    "Cancelled write": "A request is cancelled during its write",
    "Dropped connection": "Readers are briefly cut off",
    "Lagging standby": "Loads read a lagging replica",
    "Killed writer": "The writer is killed after its commit",
    "Write that bypasses the application": "A write bypasses the application",
}


def hits(defaults: str, python: str, node: str) -> str:
    def rust(cache: str) -> str:
        return cell(at(json.loads(defaults), f"default_read_through.{cache}.cpu_ns.1"))

    def printed(output: str, call: str, cache: str) -> str:
        figures: list[str] = re.findall(re.escape(f"| {call} | {cache} | ") + r"(\S+)", output)
        return figures[0]

    rows = [
        [
            "Rust, `read_through`",
            f"{rust('weft')} ns",
            f"quick_cache {rust('quick_cache')} ns, moka {rust('moka')} ns",
        ],
        [
            "Python, a `cached` function",
            f"{printed(python, '`user(db, 42)`', '**Weft**')} ns",
            f"`lru_cache` {printed(python, '`user(db, 42)`', '`lru_cache`')} ns",
        ],
        [
            "Node.js, `getOrLoad`",
            f"{printed(node, 'Number', '**Weft**')} ns",
            f"lru-cache {printed(node, 'Number', 'lru-cache')} ns",
        ],
    ]
    return table(["A hit in", "Weft", "Caches that serve one process"], rows)


def speed(invalidation: str, hosts: str) -> str:
    (full_speed,) = (systems_in(it) for it in json_lines(invalidation) if not it["rate"])
    apart = systems_in(json.loads(hosts))
    systems = ("Weft, encrypted", "NATS core", "Redis Pub/Sub")
    rates = [cell(full_speed[name]["records_per_second"]) for name in systems]
    delays = [cell(at(apart[name], "latency_us.p50")) for name in systems]
    return (
        f"One Rust publisher delivers {rates[0]} invalidations a second to four receivers, against "
        f"{rates[1]} with NATS and {rates[2]} with Redis Pub/Sub. At low rates, with hosts 250 µs "
        f"apart, the median delay is {delays[0]} µs, against {delays[1]} and {delays[2]}."
    )


def staleness(output: str) -> str:
    trials = {(it["fault"], it["system"]): it for it in json_lines(output)}

    def verdict(fault: str, system: str) -> str:
        if trials[fault, system]["stale"]:
            return "Stale"
        seconds = trials[fault, system].get("fresh_after_seconds")
        return f"**Fresh** in {seconds} s" if seconds else "**Fresh**"

    rows = [[label, *(verdict(fault, it) for it in SYSTEMS)] for fault, label in FAULTS.items()]
    queries = (sum(trials[fault, it]["queries"] for fault in FAULTS) for it in SYSTEMS)
    failed = (trials["Database outage", it]["failed_reads"] for it in SYSTEMS)
    rows.append(["*Cost:* database queries after these faults", *map(cell, queries)])
    rows.append(["*Cost:* failed reads, of 3,600 in a database outage", *map(cell, failed)])
    return table(["Cached values after a fault", *SYSTEMS.values()], rows)


# Each block's renderer, and the benchmarks whose outputs it takes.
BLOCKS: dict[str, tuple[Callable[..., str], tuple[str, ...]]] = {
    "hits": (hits, ("defaults", "python", "node")),
    "speed": (speed, ("invalidation", "hosts")),
    "staleness": (staleness, ("staleness",)),
}


def render(outputs: Mapping[str, str]) -> dict[str, str]:
    """Returns the blocks whose benchmarks all have an output."""
    return {
        block: renderer(*(outputs[name] for name in names))
        for block, (renderer, names) in BLOCKS.items()
        if outputs.keys() >= set(names)
    }
