"""A worker that reads a table through caches without expiry, and never invalidates them."""

import contextlib
import os
import random
import threading
import time

import psycopg

import weft_mesh as weft

IDS, TEAMS = range(200), range(20)

users, teams = weft.Cache("users", ttl=None), weft.Cache("teams", ttl=None)
_local = threading.local()


def _query(sql, argument):
    if not hasattr(_local, "connection") or _local.connection.closed:
        url = os.environ["DATABASE_URL"]
        _local.connection = psycopg.connect(url, autocommit=True, prepare_threshold=None)
    return _local.connection.execute(sql, [argument]).fetchall()


@users.cached
def user(number):
    return _query("SELECT * FROM users WHERE id = %s ORDER BY users", number)


@teams.cached(key="members:{number}", tags=["team:{number}"])
def team(number):
    return _query("SELECT * FROM users WHERE team = %s ORDER BY users", number)


_CALLS = [(user, it) for it in IDS] + [(team, it) for it in TEAMS]


def stale():
    """Fills the caches, and returns the entries that differ from the database."""
    try:
        return [f"{read.__name__} {it}" for read, it in _CALLS if read(it) != read.__wrapped__(it)]
    except psycopg.OperationalError as error:
        return [str(error)]


def is_full():
    return all(users.get(it) is not None for it in IDS) and all(
        teams.get(f"members:{it}") is not None for it in TEAMS
    )


def start_reader(seed):
    def run(rng):
        while True:
            for read, number in rng.choices(_CALLS, k=20):
                # Migrations and the failover make some loads fail.
                with contextlib.suppress(psycopg.Error):
                    read(number)
            # Leaves the processor to the other tests.
            time.sleep(0.005)

    threading.Thread(target=run, args=[random.Random(seed)], daemon=True).start()
