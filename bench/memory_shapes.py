"""Compares `used_memory` with that of Redis, for each shape of data. Run by bench/memory.py."""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import resp
from docgen.markdown import Cell, table
from resp import BenchmarkError, Command, Server, key_name


@dataclass(frozen=True)
class Shape:
    label: str
    verb: str
    keys: int
    elements_per_key: int
    # Returns the arguments for the element with a given number.
    element: Callable[[int], Sequence[str]]
    ratio_max: int | None = None

    def commands(self, key: int) -> list[Command]:
        step = 1 if self.verb == "XADD" else 200
        elements = [self.element(number) for number in range(self.elements_per_key)]
        groups = (elements[start : start + step] for start in range(0, len(elements), step))
        return [
            [self.verb, key_name(key), *(arg for it in group for arg in it)] for group in groups
        ]

    def write(self, server: Server) -> None:
        commands = [command for key in range(self.keys) for command in self.commands(key)]
        for start in range(0, len(commands), 100):
            server.pipeline(commands[start : start + 100])

    def stored_bytes(self, server: Server) -> int:
        # The first use of a command allocates its statistics in Redis.
        server.pipeline([("FLUSHALL",), self.commands(0)[0], ("INFO",), ("FLUSHALL",)])
        before = server.used_bytes()
        self.write(server)
        return server.used_bytes() - before


def identifier(number: int) -> list[str]:
    return [str(1_000_000 + number)]


def field(number: int) -> list[str]:
    return [f"field{number}", f"value{number:03}"]


def scored(number: int) -> list[str]:
    return [str(number), *identifier(number)]


def job(number: int) -> list[str]:
    return [f"{number:x<300}"]


def stream_entry(number: int) -> list[str]:
    entry_id = f"{1_750_000_000_000 + 10 * number}-0"
    return [entry_id, "user", *identifier(number), "event", "click", "page", "home"]


SMALL_HASHES = Shape("Hashes of 10 short fields", "HSET", 5_000, 10, field)
SHAPES = [
    Shape("Strings of 300 bytes", "SET", 5_000, 1, job),
    SMALL_HASHES,
    Shape("Hashes of 200 short fields", "HSET", 200, 200, field),
    Shape("Lists of 100 IDs", "RPUSH", 1_000, 100, identifier, ratio_max=4),
    Shape("Lists of 1,000 IDs", "RPUSH", 50, 1_000, identifier),
    Shape("A list of 10,000 jobs of 300 bytes", "RPUSH", 1, 10_000, job),
    Shape("Sets of 100 IDs", "SADD", 500, 100, identifier),
    Shape("Sets of 500 IDs", "SADD", 100, 500, identifier),
    Shape("A set of 20,000 IDs", "SADD", 1, 20_000, identifier),
    Shape("Sorted sets of 100 IDs", "ZADD", 300, 100, scored),
    Shape("A sorted set of 20,000 IDs", "ZADD", 1, 20_000, scored),
    Shape("A stream of entries with 3 short fields, 10 ms apart", "XADD", 1, 20_000, stream_entry),
    Shape("HyperLogLogs of 10 members", "PFADD", 2_000, 10, identifier, ratio_max=4),
]


def edit_small_hashes(server: Server, fields: int) -> None:
    """Overwrites the first fields of each of SMALL_HASHES with values of the same size."""
    edits = Shape("", "HSET", SMALL_HASHES.keys, fields, lambda it: [field(it)[0], "modified"])
    edits.write(server)


def report(binary: Path) -> bool:
    """Prints a Markdown table, and returns whether all targets are met."""
    rows: list[list[Cell]] = []

    def add_row(label: str, shape: Shape, weft: int, redis: int) -> None:
        count, ratio = shape.keys * shape.elements_per_key, weft / redis
        is_met = shape.ratio_max and ratio <= shape.ratio_max
        rows.append([label, weft / count, redis / count, ratio, shape.ratio_max, is_met])

    with contextlib.ExitStack() as stack:
        (redis,) = resp.start_redis("redis-server", stack, 1)
        in_redis = {shape: shape.stored_bytes(redis) for shape in SHAPES}
        (agent,) = resp.start_weft(binary, stack, 1)
        for shape in SHAPES:
            add_row(shape.label, shape, shape.stored_bytes(agent), in_redis[shape])
        shape, flags = SMALL_HASHES, ["--region", "bench", "--separate-regions"]
        (agent,) = resp.start_weft(binary, stack, 1, flags)
        # A region packs only once it has had keys for a while.
        agent.call("SET", "first", "")
        failure = BenchmarkError("the agent does not pack collections")
        resp.wait_until(lambda: agent.info()["weft_is_packing"] == "1", failure)
        shape.write(agent)
        for fields in (1, 10):
            edit_small_hashes(agent, fields)
            label = f"{shape.label}, {fields} edited and not repacked"
            add_row(label, shape, agent.used_bytes(), in_redis[shape])
    print(table(["Data", "Bytes per element", "In Redis", "Ratio", "At most", "Met"], rows))
    return all(row[-1] is not False for row in rows)
