"""Configures Django for the tests, and provides the stores behind a near cache."""

import contextlib
import itertools
import socket
import subprocess
import threading

import django
from django.conf import settings
from django.core.cache import caches
from django.core.management import call_command
from django.db import connections
from django.db.backends.signals import connection_created
from django.dispatch import receiver
from django.test import override_settings

from support import eventually, reserve_ports, running

NEAR = "weft_mesh.django.NearCache"
BACKENDS = {
    "database": "django.core.cache.backends.db.DatabaseCache",
    "file": "django.core.cache.backends.filebased.FileBasedCache",
    "redis": "django.core.cache.backends.redis.RedisCache",
}
DATABASES = ("default", "other")

_numbers = itertools.count()

if not settings.configured:
    engine = {"ENGINE": "django.db.backends.sqlite3"}
    settings.configure(DATABASES={alias: dict(engine) for alias in DATABASES})
    django.setup()


class RollbackError(Exception):
    """Ends an atomic block."""


# The option `init_command` needs Django 5.1.
@receiver(connection_created)
def _configure_sqlite(connection, **_):
    if connection.vendor == "sqlite":
        # In WAL mode, as in a database server, a transaction does not block readers.
        connection.connection.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF")


@contextlib.contextmanager
def databases(directory):
    """Points each database at a new file."""
    for alias in DATABASES:
        connections.settings[alias].update(NAME=str(directory / f"{alias}.sqlite3"))
    try:
        yield
    finally:
        connections.close_all()


@contextlib.contextmanager
def redis_server(directory):
    """Runs a server on loopback, and yields its URL."""
    port = reserve_ports()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with running(command, cwd=directory, stdout=subprocess.DEVNULL):
        eventually(is_listening)
        yield f"redis://127.0.0.1:{port}"


def near_settings(**options):
    """Returns a near cache with an unused namespace, since a table lasts as long as the process."""
    options = {"NAMESPACE": f"django-{next(_numbers)}"} | options
    return {"BACKEND": NEAR, "LOCATION": "shared", "OPTIONS": options}


@contextlib.contextmanager
def stores(kind, directory, redis_url):
    """Configures `default` as a near cache over `shared`, and `bare` as a store of that kind."""
    locations = {
        "database": ["shared", "bare"],
        "file": [str(directory / "shared"), str(directory / "bare")],
        "redis": [f"{redis_url}/0", f"{redis_url}/1"],
    }[kind]
    shared, bare = ({"BACKEND": BACKENDS[kind], "LOCATION": it} for it in locations)
    with override_settings(CACHES={"default": near_settings(), "shared": shared, "bare": bare}):
        call_command("createcachetable")
        caches["shared"].clear()
        caches["bare"].clear()
        yield


def in_thread(function):
    """Calls a function with other database connections and backend instances."""
    results = []

    def run():
        try:
            results.append(function())
        finally:
            connections.close_all()

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    return results[0]
