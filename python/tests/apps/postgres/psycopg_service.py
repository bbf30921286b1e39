"""The service over bare psycopg, which declares its transactions with `snapshot` and `changing`."""

import contextlib
import threading
from itertools import product

import psycopg

import weft_mesh as weft
from apps.postgres.handler import PORTS, Handler, item, loaded, page, serve

_connections = threading.local()


def connection(server="primary"):
    opened = vars(_connections)
    if server not in opened or opened[server].closed:
        url = f"postgres://weft@127.0.0.1:{PORTS[server]}/postgres"
        opened[server] = psycopg.connect(url, autocommit=True)
    return opened[server]


class DriverHandler(Handler):
    def perform(self):
        self.written, self.changes = set(), []
        if not self.request.isolation:
            self.run()
            return
        with weft.snapshot(), contextlib.ExitStack() as blocks:
            connection().execute(f"BEGIN ISOLATION LEVEL {self.request.isolation}")
            try:
                self.run()
            except Exception:
                connection().rollback()
                raise
            for change in self.changes:
                blocks.enter_context(change)
            connection().commit()

    def read(self, key):
        # Weft cannot see a bare driver's writes, so the application must avoid caching them.
        if key in self.written:
            self.record(loaded(self.query(key)))
        else:
            super().read(key)

    def query(self, key):
        query = "SELECT value FROM items WHERE id = %s"
        return connection(key.server).execute(query, [key.id]).fetchone()[0]

    def write(self, key, value):
        self.written.add(key)
        connection().execute("UPDATE items SET value = %s WHERE id = %s", [value, key.id])

    def invalidate(self, *keys):
        for function, key in product((item, page), keys):
            self.changes.append(function[key.delay_s].changing(key=key))

    def savepoint(self):
        connection().execute("SAVEPOINT nested")

    def release(self):
        connection().execute("RELEASE nested")

    def undo(self):
        connection().execute("ROLLBACK TO nested")
        self.release()


application = serve(DriverHandler)
