"""Renders each benchmark's output as Markdown."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from .markdown import cell, table

# The benchmarks also print their developers' targets, which the pages omit.
TARGET_HEADINGS = ("Target", "At most", "Met")
SYSTEMS = {
    "weft-sealed": "Weft, encrypted",
    "weft": "Weft",
    "weft-redis": "Weft, encrypted, through Redis",
    "weft-nats": "Weft, encrypted, through NATS",
    "weft-regions": "Weft, two regions",
    "nats": "NATS core",
    "nats-regions": "NATS core, two regions",
    "redis": "Redis Pub/Sub",
}


def json_lines(output: str) -> list[Any]:
    return [json.loads(line) for line in output.splitlines()]


def at(value: Any, path: str) -> Any:
    """Looks up a dotted path in JSON."""
    for key in path.split("."):
        value = value[int(key) if isinstance(value, list) else key]
    return value


def records(columns: Mapping[str, str], rows: Iterable[Any]) -> str:
    """Renders JSON objects, given the heading and path of each column."""
    return table(list(columns), ([at(row, path) for path in columns.values()] for row in rows))


def json_table(columns: Mapping[str, str]) -> Callable[[str], str]:
    return lambda output: records(columns, json_lines(output))


def text_table(pattern: str, *headings: str) -> Callable[[str], str]:
    """Renders a row for each match, with a column for each group."""
    return lambda output: table(headings, re.findall(pattern, output, re.MULTILINE))


def summary(output: str) -> str:
    """Converts the table that bench/src/summary.rs prints."""
    found = re.findall(r"^(.{42,}?)  +(-?[\d.]+) (\S*)$", output, re.MULTILINE)
    rows = [
        # The printed figures have at most one decimal, which must not be padded with zeros.
        [label.strip(), value if "." in value else float(value), "µs" if unit == "us" else unit]
        for label, value, unit in found
    ]
    return table(["Measurement", "Result", "Unit"], rows)


def systems_in(report: Any) -> dict[str, Any]:
    runs = ({"weft": report} if "records" in report else {}) | report["peers_compared"]
    return {label: runs[name] for name, label in SYSTEMS.items() if name in runs}


def cluster(output: str) -> str:
    columns = {
        "Records/s to all": "records_per_second",
        "p50, µs": "latency_us.p50",
        "p99, µs": "latency_us.p99",
        "Bytes per record and receiver": "wire_bytes_per_record",
        "CPU per record, µs": "cpu_us_per_record",
    }
    rows = []
    for report in json_lines(output):
        load = f"{report['rate']:,}/s" if report["rate"] else "Full speed"
        for name, run in systems_in(report).items():
            call_us = run["publish_ns"] and run["publish_ns"]["p50"] / 1000
            rows.append([load, name, *(at(run, path) for path in columns.values()), call_us])
            load = ""
        if report["rate"] == 1000:
            floor = report["floor"]["fanout_us"]
            rows.append(["", "Bare UDP", None, floor["p50"], floor["p99"], None, None, None])
    return table(["Load", "System", *columns, "Publish call p50, µs"], rows)


def comparison(server: str, field: str, output: str) -> str:
    rows = []
    for row in json.loads(output)["rows"]:
        pairs = zip(row["weft_rounds"], row[f"{field}_rounds"], strict=True)
        ratios = sorted(weft / other for weft, other in pairs)
        spread = f"{cell(ratios[0])} to {cell(ratios[-1])}"
        rows.append([row["label"], row["weft"], row[field], row["ratio"], spread])
    return table(["Workload", "Weft", server, "Ratio", "Range over rounds"], rows)


def defaults(output: str) -> str:
    report = json.loads(output)
    caches = {"weft": "Weft", "quick_cache": "quick_cache", "moka": "moka"}
    calls = {
        "default_hit_1k": "Hit, 1,000 keys",
        "default_hit_10k": "Hit, 10,000 keys",
        "default_read_through": "Hit through `read_through`, 10,000 keys",
        "default_reload": "Invalidate and load, 10,000 keys",
        "default_mixed": "20 % overwrites, 10,000 keys",
    }
    sizes = {
        "bytes_per_entry": ("Bytes per entry, 10,000 entries", 1),
        "empty_bytes": ("An empty cache, KiB", 1024),
        "small_caches_bytes": ("100 caches of 100 entries, KiB", 1024),
    }
    speeds = [
        [label, *(at(report[key][it], "cpu_ns.1") for it in caches)] for key, label in calls.items()
    ]
    memory = [
        [label, *(report["default_memory"][it][field] / unit for it in caches)]
        for field, (label, unit) in sizes.items()
    ]
    blocks = {"CPU ns per call, one thread": speeds, "Resident memory": memory}
    return "\n\n".join(table([title, *caches.values()], rows) for title, rows in blocks.items())


def service(output: str) -> str:
    report = json.loads(output)
    workloads = {
        "ttl_hit_1k": "Hit, 1,000 keys",
        "ttl_hit_10k": "Hit, 10,000 keys",
        "ttl_hit_10k_default": "Hit, 10,000 keys, capacity for a million",
        "load_miss": "Get or load, 90 % misses",
        "mixed_80_20_struct": "20 % overwrites of structs",
    }
    caches = {"weft": "Weft", "weft+drop_inline": "With `drop_inline`"}
    caches |= {name: name for name in ("quick_cache", "moka")}
    rows = [
        [label, *(at(report[key][it], "cpu_ns.1") if it in report[key] else None for it in caches)]
        for key, label in workloads.items()
    ]
    return table(["CPU ns per call, one thread", *caches.values()], rows)


def cache(output: str) -> str:
    report = json.loads(output)
    columns = {
        "Hot key, borrowed": ("hot_borrow", "mops.2"),
        "Hot key, cloned": ("hot_clone", "mops.2"),
        "All resident, one thread": ("zipf_resident", "mops.1"),
        "5 % overwrites": ("mixed_95_5", "mops.2"),
        "20 % overwrites": ("mixed_80_20", "mops.2"),
        "Storm reader": ("storm", "mops.1"),
        "Storm p99.9, ns": ("storm", "p999_ns"),
    }
    rows = []
    # The driver is the benchmark's loop without a cache.
    names = report["hot_borrow"].keys() - {"driver", "weft-copy"}
    for name in sorted(names, key=lambda it: (it != "weft", it)):
        figures = [
            float(at(report[scenario][name], path)) if name in report[scenario] else None
            for scenario, path in columns.values()
        ]
        mark = " ¹" if report["hot_borrow"][name]["kind"] == "bound" else ""
        rows.append([name + mark, *figures, report["bytes_per_entry"].get(name)])
    figures_table = table(["Cache", *columns, "Bytes per entry"], rows)
    return f"{figures_table}\n\n¹ For reference: a map without eviction, or a prototype."


def hit_ratio(output: str) -> str:
    means = json.loads(output)["hit_ratio_mean"]
    names = sorted(means["1%"], key=means["1%"].get, reverse=True)
    rows = [
        [name, *(f"{100 * means[size][name]:.1f} %" for size in ("1%", "10%"))] for name in names
    ]
    return table(["Policy", "1 % capacity", "10 % capacity"], rows)


def mesh_size(output: str) -> str:
    columns = {
        "Idle peers": "peers",
        "Packets/s": "packets_per_second",
        "Bytes/s": "bytes_per_second",
        "Freshness horizon age p50, ms": "horizon_lag_p50_ms",
        "p99, ms": "horizon_lag_p99_ms",
        "All peers detect a crash within, ms": "detection_all_ms",
    }
    report = json.loads(output)
    loaded = report["loaded"] | {"percent": f"{100 * report['loaded']['first_try']:.2f} %"}
    under_load = {
        "Peers under load": "peers",
        "Delivered without repair": "percent",
        "Packets per peer and batch": "batch_packets_per_peer_and_batch",
        "Other packets/s": "other_packets_per_second",
        "Freshness horizon age p50, ms": "horizon_lag_p50_ms",
        "p99, ms": "horizon_lag_p99_ms",
    }
    return f"{records(columns, report['idle'])}\n\n{records(under_load, [loaded])}"


def without_targets(paragraph: str) -> str:
    if not paragraph.startswith("| "):
        return re.sub(r" \(at most \S+\)$", ".", paragraph)
    lines = [[text.strip() for text in line.split("|")[1:-1]] for line in paragraph.splitlines()]
    columns = [it for it in zip(*lines, strict=True) if not it[0].startswith(TARGET_HEADINGS)]
    headings, _, *rows = zip(*columns, strict=True)
    return table(headings, rows)


def printed_markdown(output: str) -> str:
    """Returns the output from its first table."""
    return "\n\n".join(map(without_targets, output[output.index("| ") :].rstrip().split("\n\n")))


def staleness(output: str) -> str:
    faults: dict[str, dict[str, str]] = {}
    for trial in json_lines(output):
        text = f"{trial['stale']} stale"
        if seconds := trial.get("fresh_after_seconds"):
            text += f" after {seconds} s"
        text += f", {trial['queries']:,} queries"
        if "failed_reads" in trial:
            text += f", {trial['failed_reads']:,} failed reads"
        faults.setdefault(trial["fault"], {})[trial["system"]] = text
    systems = next(iter(faults.values()), {})
    return table(["Fault", *systems], ([fault, *row.values()] for fault, row in faults.items()))


RENDERERS: dict[str, Callable[[str], str]] = {
    **dict.fromkeys(["invalidation", "many-keys", "send-interval", "hosts", "regions"], cluster),
    **dict.fromkeys(["replicated", "reads", "failover"], summary),
    **dict.fromkeys(["python", "node", "memory-shapes", "source"], printed_markdown),
    "defaults": defaults,
    "service": service,
    "cache": cache,
    "hit-ratio": hit_ratio,
    "staleness": staleness,
    "mesh-size": mesh_size,
    **dict.fromkeys(["redis", "lists"], partial(comparison, "Redis", "redis")),
    "valkey": partial(comparison, "Valkey", "redis"),
    "strong": partial(comparison, "etcd", "baseline"),
    "idle": json_table(
        {"Peers": "peers", "Bytes/s": "bytes_per_second", "% of a core": "cpu_percent"}
    ),
    "memory": text_table(r"^(.+?) +([\d.]+)  <= [\d.]+ *(?:met|NOT MET)$", "Measurement", "Result"),
    "churn": text_table(
        r"^(10000|50000|100000) lifetimes, (\S+ h): (\d+)\D+(\d+)\D+(\d+)",
        "Lifetimes",
        "Virtual time",
        "Table entries of a peer",
        "Idle bytes/s of a peer",
        "Bytes to join",
    ),
}
