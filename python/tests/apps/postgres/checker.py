"""Checks a history of requests against PostgreSQL's record of commits. It does not use Weft."""

import collections
from dataclasses import dataclass
from typing import NamedTuple

from apps.postgres.protocol import Key, Request


class WrongReadError(AssertionError):
    """A cached function returned a value that its caller must not see."""


class Read(NamedTuple):
    """The result of one cached function."""

    key: Key
    # The latest write of the reader's transaction to this key that has not been undone.
    own_write: int | None
    is_hit: bool
    value: int
    loaded_at: float
    ended_at: float


@dataclass
class Exchange:
    """A request and its reply. A killed worker's reply has only an outcome."""

    request: Request
    sent_at: float
    received_at: float
    reply: dict

    @property
    def outcome(self):
        return self.reply["outcome"]

    def writes(self):
        return [tuple(step[1:]) for step in self.request.steps if step[0] == "write"]

    def reads(self):
        results, written = iter(self.reply.get("reads", [])), [{}]
        for step in self.request.steps:
            match step:
                case "write", key, value:
                    written[-1][key] = value
                case ("savepoint",):
                    written.append(dict(written[-1]))
                case ("release",):
                    del written[-2]
                case ("undo",):
                    del written[-1]
                case "read", key:
                    for it in next(results, []):
                        yield Read(key, written[-1].get(key), it["loaded_at"] < self.sent_at, **it)


def check(history, committed):
    """Checks every read, and returns counts. `committed(id)` lists an item's committed values."""
    writers = {write: exchange for exchange in history for write in exchange.writes()}
    counts = collections.Counter(exchange.outcome for exchange in history if exchange.writes())
    for reader in history:
        for read in reader.reads():
            if problem := _problem(reader, read, committed(read.key.id), writers):
                raise WrongReadError(f"{problem}: {read} in {reader}")
            counts.update(reads=1, hits=read.is_hit, own_reads=read.own_write is not None)
    return counts


def _problem(reader, read, values, writers):
    # A standby shows neither the transaction's writes nor the latest commits.
    is_primary = read.key.server == "primary"
    if is_primary and read.own_write is not None:
        return None if read.value == read.own_write else "missed its own write"
    if read.value not in values:
        return "never committed"
    writer = writers.get((read.key, read.value))
    if writer and read.ended_at < writer.reply.get("committing_at", writer.sent_at):
        return "not yet committed"
    for value in values[values.index(read.value) + 1 :] if is_primary else []:
        newer = writers[read.key, value]
        is_complete = newer.outcome == "committed" and newer.received_at < reader.sent_at
        if is_complete and newer.reply["pid"] == reader.reply["pid"]:
            return "older than its worker's commit"
    return None
