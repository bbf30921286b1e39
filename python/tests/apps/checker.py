"""Checks a server's replies against the writes, without using Weft's own statistics."""

import time

from support import TIMEOUT_S

ROUNDS_MIN = 6
READS_PER_BATCH = 6
# A run counts only once this many processes have each had a cached value invalidated.
WITNESSES_MIN = 2


class StaleReadError(AssertionError):
    """A read began after an invalidation was acknowledged, and returned an older version."""


def is_hit(read):
    return read["loaded_at"] < read["began_at"]


class History:
    """The reads and acknowledged writes of one key."""

    def __init__(self, server):
        self.server, self.reads, self.writes = server, [], []

    def pids(self):
        return {reply["pid"] for reply in self.reads + self.writes}

    def witnesses(self):
        """Returns the processes that served a hit, and were read again after its invalidation."""
        oldest_hits, found = {}, set()
        for read in sorted(self.reads, key=lambda read: read["began_at"]):
            if is_hit(read):
                oldest_hits.setdefault(read["pid"], read["version"])
            if oldest_hits.get(read["pid"], float("inf")) < self._acknowledged(read["began_at"]):
                found.add(read["pid"])
        return found

    def run(self, until=lambda: True, ignoring=frozenset()):
        """Writes and reads until `until` holds, and the run has enough witnesses not `ignoring`."""
        deadline, rounds = time.monotonic() + TIMEOUT_S, 0
        while (
            rounds < ROUNDS_MIN or len(self.witnesses() - ignoring) < WITNESSES_MIN or not until()
        ):
            assert time.monotonic() < deadline, f"{self.witnesses()=}, {self.pids()=}, {rounds=}"
            self._round()
            rounds += 1

    def _round(self):
        reads = [("read", "hot", 0)] * READS_PER_BATCH
        # Plain reads also reach workers that are still joining. Others wait, because a recycled
        # worker might otherwise exit before it has cached anything.
        self._perform(reads + [("join_and_read", "hot", 0)] * READS_PER_BATCH)
        # The second write races with the loads that the first one causes.
        for _ in range(2):
            self._perform([*reads[:2], ("write_and_flush", "hot", len(self.writes) + 1), *reads])

    def _perform(self, requests):
        replies = self.server.perform(requests)
        reads = [reply for reply in replies if "loaded_at" in reply]
        self.reads += reads
        self.writes += [reply for reply in replies if "loaded_at" not in reply]
        for read in reads:
            if read["version"] < (version := self._acknowledged(read["began_at"])):
                raise StaleReadError(f"{read} began after version {version} was acknowledged")
            assert read["loaded_by"] == read["pid"], f"{read} was inherited through a fork"

    def _acknowledged(self, moment):
        return next((it["version"] for it in reversed(self.writes) if it["ended_at"] < moment), 0)
