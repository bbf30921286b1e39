"""Renders each benchmark's output as Markdown."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from .markdown import Cell, cell, table

VERDICT = ["Range", "Target", "Met"]
# Rows of the Targets table by benchmark: a prefix of the label, and a description if that is unfit.
TARGETS: dict[str, list[tuple[str, str | None]]] = {
    "service": [
        ("idle_ttl", "Idle cache of a million entries with a TTL, % of a core"),
        ("ttl_hit_1k,", "Hit with a TTL, 1,000 keys, relative to quick_cache"),
        ("ttl_hit_10k,", "The same with 10,000 keys"),
        ("ttl_hit_10k_default,", "The same at the default capacity"),
        (
            "mixed_80_20_struct, 1 thread: weft+drop_inline",
            "20 % overwrites of structs with `drop_inline`, relative to quick_cache",
        ),
    ],
    "miss-cost": [("Instructions", None)],
    "packets": [
        ("Packets per record and receiver, 1 of", None),
        ("Packets per record and receiver, 5 of", None),
        ("Wake-ups", None),
    ],
    "python": [("Packets", None)],
    "invalidation": [
        ("records/s", "Invalidations at full speed, encrypted, relative to NATS"),
        ("bytes", "Bytes per record and receiver in that run"),
    ],
    "hosts": [("p50", "p50 of an invalidation behind 250 µs links, relative to the best broker")],
}
PRINTED_TARGET = re.compile(
    r"^  (pass|FAIL|----) +(\S+) ([<>]= \S+)? +(.+?)(?: \(rounds: (\S+) to (\S+)\))?$", re.MULTILINE
)
PRINTED_COUNT = re.compile(r"^(?:test .+ \.\.\. )?(.+): ([\d.]+) \(at most (\S+)\)$", re.MULTILINE)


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


def verdict(ratios: Iterable[float], target: str | None, is_met: bool | None) -> list[Cell]:
    ordered = sorted(ratios)
    spread = f"{cell(ordered[0])} to {cell(ordered[-1])}" if ordered else None
    return [spread, target and target.replace(">=", "at least").replace("<=", "at most"), is_met]


def json_target(target: Any) -> list[Cell]:
    sign = ">=" if target["at_least"] else "<="
    bound = None if target["needed"] is None else f"{sign} {target['needed']:g}"
    spread = target.get("range", target.get("interval", {})).values()
    return [target["what"], target["measured"], *verdict(spread, bound, target["holds"])]


def compared_target(row: Any) -> list[Cell]:
    pairs = zip(row["weft_rounds"], row.get("redis_rounds") or row["baseline_rounds"], strict=True)
    ratios = (weft / other for weft, other in pairs)
    return [row["label"], row["ratio"], *verdict(ratios, row["target"], row["is_met"])]


def targets_in(output: str) -> list[list[Cell]]:
    """Returns the label, result and verdict of each target, from any of the output formats."""
    if '"weft_rounds"' in output:
        return [compared_target(row) for row in json.loads(output)["rows"]]
    if output.startswith("{"):
        return [json_target(it) for line in json_lines(output) for it in line.get("ratios", [])]
    counts: list[list[Cell]] = [
        [what, float(value), *verdict([], f"<= {most}", float(value) <= float(most))]
        for what, value, most in PRINTED_COUNT.findall(output)
    ]
    is_met = {"pass": True, "FAIL": False}.get
    return counts + [
        [what, float(value), *verdict(map(float, filter(None, ends)), bound or None, is_met(word))]
        for word, value, bound, what, *ends in PRINTED_TARGET.findall(output)
    ]


def with_targets(output: str, *tables: str) -> str:
    if rows := targets_in(output):
        tables += (table(["Check", "Result", *VERDICT], rows),)
    return "\n\n".join(tables)


def targets(outputs: Mapping[str, str]) -> str:
    rows = []
    for name, wanted in TARGETS.items():
        for start, description in wanted:
            found = [row for row in targets_in(outputs[name]) if str(row[0]).startswith(start)]
            if not found:
                raise ValueError(f"{name} has no target {start!r}")
            rows.append([description or found[0][0], *found[0][1:]])
    return table(["Measurement", "Result", *VERDICT], rows)


def summary(output: str) -> str:
    """Converts the table that bench/src/summary.rs prints."""
    found = re.findall(r"^(.{42,}?)  +(-?[\d.]+) (\S*)$", output, re.MULTILINE)
    rows = [
        # The printed figures have at most one decimal, which must not be padded with zeros.
        [label.strip(), value if "." in value else float(value), "µs" if unit == "us" else unit]
        for label, value, unit in found
    ]
    return with_targets(output, table(["Measurement", "Result", "Unit"], rows))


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
        systems = ({"weft": report} if "records" in report else {}) | report["peers_compared"]
        for name in sorted(systems, key=lambda name: not name.startswith("weft")):
            run = systems[name]
            call_us = run["publish_ns"] and run["publish_ns"]["p50"] / 1000
            rows.append([load, name, *(at(run, path) for path in columns.values()), call_us])
            load = ""
        if report["rate"] == 1000:
            floor = report["floor"]["fanout_us"]
            rows.append(["", "bare UDP", None, floor["p50"], floor["p99"], None, None, None])
    return table(["Load", "System", *columns, "Publish call p50, µs"], rows)


def comparison(server: str, field: str, output: str) -> str:
    rows = [
        [row["label"], row["weft"], row[field], *compared_target(row)[1:]]
        for row in json.loads(output)["rows"]
    ]
    return table(["Workload", "Weft", server, "Ratio", *VERDICT], rows)


def brokers(columns: Mapping[str, str], output: str) -> str:
    reports = json_lines(output)
    checks = [[report["broker"], *json_target(it)] for report in reports for it in report["ratios"]]
    figures = records({"Broker": "broker", **columns}, reports)
    return f"{figures}\n\n{table(['Broker', 'Check', 'Result', *VERDICT], checks)}"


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
    return with_targets(output, table(["CPU ns per call, one thread", *caches.values()], rows))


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
    costs = {
        "Invalidating a prefix that matches nothing": "prefix_us",
        "Invalidating a million entries by prefix": "million_us.1",
        "Invalidating a million entries by pattern": "million_us.2",
    }
    cost_rows = [[label, at(report["own_costs"], path)] for label, path in costs.items()]
    return with_targets(
        output,
        table(["Cache", *columns, "Bytes per entry"], rows),
        "¹ For reference: a map without eviction, or a prototype.",
        table(["Operation", "µs"], cost_rows),
    )


def hit_ratio(output: str) -> str:
    means = json.loads(output)["hit_ratio_mean"]
    names = sorted(means["1%"], key=means["1%"].get, reverse=True)
    rows = [
        [name, *(f"{100 * means[size][name]:.1f} %" for size in ("1%", "10%"))] for name in names
    ]
    worst = [row for row in targets_in(output) if "worst trace" in str(row[0])]
    checks = table(["Check", "Result", *VERDICT], worst)
    return f"{table(['Policy', '1 % capacity', '10 % capacity'], rows)}\n\n{checks}"


def phases(output: str) -> str:
    rows = [
        [name, *(f"{100 * float(ratio):.1f} %" for ratio in [*ratios.split(","), overall])]
        for name, ratios, overall in re.findall(r"(\w+): \[(.+)\], overall (\S+)", output)
    ]
    return table(["Policy", "Zipf", "Drift", "Zipf with a scan", "Other keys", "Whole trace"], rows)


def mass_failure(output: str) -> str:
    found = re.findall(r"(\d+ of \d+): (\S+)s, at most (\S+)s; without: (\S+)s", output)
    rows = [[peers, *map(float, times)] for peers, *times in found]
    return table(["Crashed peers", "Median, s", "Maximum, s", "Without roll calls, one seed"], rows)


def mesh_size(output: str) -> str:
    columns = {
        "Peers": "peers",
        "Packets/s": "packets_per_second",
        "Bytes/s": "bytes_per_second",
        "Freshness horizon age p50, ms": "horizon_lag_p50_ms",
        "p99, ms": "horizon_lag_p99_ms",
        "All peers detect a crash within, ms": "detection_all_ms",
    }
    return records(columns, json.loads(output)["idle"])


def mesh_load(output: str) -> str:
    row = json.loads(output)["loaded"]
    columns = {
        "Peers": "peers",
        "Delivered without repair (target: at least 99.9 %)": "percent",
        "Packets per peer and batch (target: at most 2.2)": "batch_packets_per_peer_and_batch",
        "Freshness horizon age p99, ms": "horizon_lag_p99_ms",
    }
    return records(columns, [row | {"percent": f"{100 * row['first_try']:.3f} %"}])


def verbatim(start: str, output: str) -> str:
    """Quotes the output from the first occurrence of `start`."""
    return f"```text\n{output[output.index(start) :].rstrip()}\n```"


def printed_markdown(output: str) -> str:
    """Returns the output from its first table."""
    return output[output.index("| ") :].rstrip()


def staleness(output: str) -> str:
    faults: dict[str, dict[str, str]] = {}
    for trial in json_lines(output):
        text = f"{trial['stale']} stale, {trial['queries']:,} queries"
        faults.setdefault(trial["fault"], {})[trial["system"]] = text
    systems = next(iter(faults.values()), {})
    return table(["Fault", *systems], ([fault, *row.values()] for fault, row in faults.items()))


RENDERERS: dict[str, Callable[[str], str]] = {
    **dict.fromkeys(["invalidation", "hosts", "options", "regions"], cluster),
    **dict.fromkeys(["replicated", "reads", "failover", "dashboard"], summary),
    **dict.fromkeys(["python", "python-recycle", "memory-shapes", "source"], printed_markdown),
    **dict.fromkeys(["miss-cost", "packets"], with_targets),
    "service": service,
    "cache": cache,
    "hit-ratio": hit_ratio,
    "phases": phases,
    "staleness": staleness,
    "mass-failure": mass_failure,
    "mesh-size": mesh_size,
    "mesh-load": mesh_load,
    "redis": partial(comparison, "Redis", "redis"),
    "valkey": partial(comparison, "Valkey", "redis"),
    "strong": partial(comparison, "etcd", "baseline"),
    "sinks": partial(verbatim, "no failures"),
    "browser": partial(verbatim, "dist/index.js"),
    "broker-throughput": partial(
        brokers,
        {
            "Weft, records/s to all": "weft.records_per_second",
            "Plain Pub/Sub, records/s": "plain.records_per_second",
            "Plain Pub/Sub, bytes per record and receiver": "plain.wire_bytes_per_record",
        },
    ),
    "broker-outage": json_table(
        {
            "Broker": "broker",
            "Records lost (target: 0)": "lost",
            "Flushes (target: 0)": "flushes",
            "Catch-up, s (target: at most 3)": "catch_up_seconds",
        }
    ),
    "broker-regions": json_table(
        {
            "Broker": "broker",
            "Lost silently (target: 0)": "lost_silently",
            "Replaced by a flush": "lost",
            "Backlog applied after the broker's return, s": "backlog_seconds",
            "Longest delay during the gateway failovers, s": "later_delay_seconds",
        }
    ),
    "idle": json_table(
        {"Peers": "peers", "Bytes/s": "bytes_per_second", "% of a core": "cpu_percent"}
    ),
    "scaling": json_table(
        {
            "Operation": "case",
            "n": "size",
            "Cost at n": "cost_at_n",
            "Cost at 10n": "cost_at_10n",
            "Unit": "unit",
            "Ratio": "ratio",
        }
    ),
    **dict.fromkeys(
        ["memory", "redis-costs"],
        text_table(
            r"^(.+?) +([\d.]+)  <= ([\d.]+) *(met|NOT MET)$",
            "Measurement",
            "Result",
            "At most",
            "Verdict",
        ),
    ),
    "detection": text_table(r"(\w+): median (\S+), maximum (\S+)", "Profile", "Median", "Maximum"),
    "dashboard-delay": text_table(
        r"^(\d+) changes: median (.+), maximum (.+)", "Changes", "Median", "Maximum"
    ),
    "build": text_table(
        r"^(.+): (\d+ s) elapsed, (\d+ s) user, (\d+ s) system",
        "Command",
        "Elapsed",
        "User CPU",
        "System CPU",
    ),
    "churn": text_table(
        r"^(10000|50000|100000) lifetimes, (\S+ h): (\d+)\D+(\d+)\D+(\d+)",
        "Lifetimes",
        "Virtual time",
        "Table entries of a peer",
        "Idle bytes/s of a peer",
        "Bytes to join",
    ),
}
