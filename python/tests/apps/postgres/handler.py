"""The parts that the services share: cached functions, replies, and faults in psycopg.

Replies carry times of the monotonic clock, which all processes of a host share.
"""

import contextlib
import contextvars
import json
import os
import signal
import socket
import threading
import time
import traceback

import psycopg

import weft_mesh as weft
from apps.postgres.protocol import DELAYS_S, NO_REPEAT, Gate, Key, Request

PORTS = {"primary": os.environ["PRIMARY_PORT"], "standby": os.environ["STANDBY_PORT"]}
# The time between reading a value and returning it, in which a write can overtake the load.
LOAD_S = 0.002

current = contextvars.ContextVar("handler")


class RollbackError(Exception):
    """The exception of the step `fail`."""


def cached(function):
    """Returns a cached form of `function` for each `repeat_after`. Entries never expire."""
    return {
        delay_s: weft.Cache(f"{function.__name__}-{number}", ttl=None, repeat_after=delay_s).cached(
            key="{key.id}"
        )(function)
        for number, delay_s in enumerate([NO_REPEAT, *DELAYS_S])
    }


def loaded(value):
    return {"value": value, "loaded_at": time.monotonic()}


@cached
def item(handler, key):
    value = handler.query(key)
    time.sleep(LOAD_S)
    return loaded(value)


@cached
def page(handler, key):
    return loaded(item[key.delay_s](handler, key)["value"])


class Handler:
    """Performs one request. Subclasses add the operations that use the database."""

    def __init__(self, body):
        self.request = Request(**json.loads(body))
        self.reply = {"pid": os.getpid(), "reads": [], "outcome": "committed"}
        self.savepoints = []
        current.set(self)

    def steps(self):
        for operation, *arguments in self.request.steps:
            arguments = [Key(*it) if isinstance(it, list) else it for it in arguments]
            yield getattr(self, operation), arguments
        self.reply["committing_at"] = time.monotonic()

    def run(self):
        for operation, arguments in self.steps():
            operation(*arguments)

    def read(self, key):
        self.record(page[key.delay_s](self, key), item[key.delay_s](self, key))

    def record(self, *results):
        self.reply["reads"].append([it | {"ended_at": time.monotonic()} for it in results])

    def pause(self, gate):
        Gate(gate).pass_through()

    def fail(self):
        raise RollbackError

    @contextlib.contextmanager
    def recording_outcome(self):
        try:
            yield
        except RollbackError:
            self.reply["outcome"] = "rolled back"
        except Exception as error:  # noqa: BLE001 - the test decides whether it is expected
            is_conflict = "could not serialize access" in str(error)
            self.reply["outcome"] = "conflict" if is_conflict else "error"
            self.reply["traceback"] = traceback.format_exc()

    def body(self):
        return json.dumps(self.reply).encode()


def serve(handler_class):
    """Returns a WSGI application that calls a new handler's `perform` for each request."""

    def application(environ, start_response):
        handler = handler_class(environ["wsgi.input"].read())
        with handler.recording_outcome():
            handler.perform()
        start_response("200 OK", [])
        return [handler.body()]

    return application


def disconnect_at(gate, descriptor):
    def disconnect(duplicate):
        with duplicate:
            Gate(gate).pass_through()
            duplicate.shutdown(socket.SHUT_RDWR)

    threading.Thread(target=disconnect, args=[socket.socket(fileno=os.dup(descriptor))]).start()


def _commit_with_fault(connection, commit=psycopg.Connection.commit):
    handler = current.get()
    # A library may also commit while it prepares a new connection.
    fault = "committing_at" in handler.reply and handler.request.fault
    if fault == "kill":
        handler.pause(handler.request.gate)
        commit(connection)
        os.kill(os.getpid(), signal.SIGKILL)
    if fault == "disconnect":
        disconnect_at(handler.request.gate, connection.fileno())
    commit(connection)


psycopg.Connection.commit = _commit_with_fault
