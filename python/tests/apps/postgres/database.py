"""A PostgreSQL primary and a delayed standby on loopback, with or without root."""

import contextlib
import itertools
import os
import shutil
import signal
import tempfile
from pathlib import Path

import psycopg

from apps.servers import HOST, supervised
from support import eventually, reserve_ports, run

STANDBY_DELAY_MS = 200
# PostgreSQL refuses to run as root, so root runs it as this user.
NOBODY = 65_534

SCHEMA = """
CREATE TABLE items (id int PRIMARY KEY, value int NOT NULL);
INSERT INTO items SELECT generate_series(1, 10000), 0;

CREATE FUNCTION set_item(int, int) RETURNS void LANGUAGE sql
    AS 'UPDATE items SET value = $2 WHERE id = $1';

CREATE FUNCTION same(int) RETURNS int LANGUAGE sql AS 'SELECT $1';

-- The checker's record of committed writes. Row locks put those of each item in commit order.
CREATE TABLE commits (position serial, id int, value int);

CREATE FUNCTION record_commit() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO commits (id, value) VALUES (NEW.id, NEW.value);
    -- While a test holds this lock, COMMIT stalls and cannot be cancelled, as on a slow disk.
    LOOP
        BEGIN
            PERFORM pg_advisory_xact_lock_shared(1);
            RETURN NULL;
        EXCEPTION WHEN query_canceled THEN
        END;
    END LOOP;
END $$;

CREATE CONSTRAINT TRIGGER record_commit AFTER UPDATE ON items INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION record_commit();
"""


class Database:
    """The test's own connections to both servers."""

    def __init__(self, primary, standby):
        self.primary, self.standby = primary, standby
        self.unused_ids = itertools.count(1)

    def committed(self, item_id):
        """Returns every value that an item has had, oldest first."""
        query = "SELECT value FROM commits WHERE id = %s ORDER BY position"
        return [0, *(value for (value,) in self.primary.execute(query, [item_id]))]

    def wait_for_standby(self):
        """Waits until the standby shows every write that was committed before this call."""
        query = "SELECT count(*) FROM commits"
        count = _scalar(self.primary, query)
        eventually(lambda: _scalar(self.standby, query) >= count)

    @contextlib.contextmanager
    def paused_standby(self):
        self.standby.execute("SELECT pg_wal_replay_pause()")
        try:
            yield
        finally:
            self.standby.execute("SELECT pg_wal_replay_resume()")

    @contextlib.contextmanager
    def stalled_commits(self):
        self.primary.execute("SELECT pg_advisory_lock(1)")
        try:
            yield
        finally:
            self.primary.execute("SELECT pg_advisory_unlock(1)")

    def has_stalled_commit(self):
        query = "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        return _scalar(self.primary, query)


@contextlib.contextmanager
def primary_and_standby():
    with new_primary() as primary:
        primary.execute(SCHEMA)
        with standby_of(primary, f"--recovery_min_apply_delay={STANDBY_DELAY_MS}") as standby:
            yield Database(primary, standby)


def new_primary(*flags):
    initdb = ["initdb", "--username=weft", "--auth=trust", "--encoding=UTF8", "--locale=C"]
    return _server(initdb, *flags)


def standby_of(primary, *flags):
    backup = ["pg_basebackup", f"--dbname={url_of(primary.info.port)}", "--checkpoint=fast"]
    return _server([*backup, "--write-recovery-conf"], *flags)


@contextlib.contextmanager
def _server(initialize, *flags):
    """Serves a directory that the command `initialize` fills, and yields a connection."""
    # Other users cannot enter pytest's temporary directories.
    with tempfile.TemporaryDirectory(prefix="weft-postgres-") as directory:
        options = {"cwd": directory}
        if os.geteuid() == 0:
            os.chown(directory, NOBODY, NOBODY)
            options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        run([_program(initialize[0]), *initialize[1:], "--no-sync", "--pgdata=data"], **options)
        port, log = reserve_ports(), Path(directory, "postgres.log")
        command = [_program("postgres"), "-D", "data", "-h", HOST, "-p", str(port), "-k", ""]
        with supervised(log, [*command, "--fsync=off", *flags], **options) as process:

            def is_ready():
                assert process.poll() is None, "PostgreSQL has exited"
                return "database system is ready to accept" in log.read_text()

            try:
                eventually(is_ready)
                with psycopg.connect(url_of(port), autocommit=True) as connection:
                    yield connection
            finally:
                # SIGKILL would leave its backends and its shared memory behind.
                process.send_signal(signal.SIGQUIT)
                process.wait()


def _program(name):
    """Finds one of PostgreSQL's programs, which Debian installs outside the PATH."""
    if directory := os.environ.get("POSTGRES_BIN"):
        return Path(directory, name).absolute()
    found = max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=shutil.which(name))
    assert found, f"{name} is missing; run scripts/install-tools.sh postgres"
    return found


def url_of(port):
    return f"postgres://weft@{HOST}:{port}/postgres?sslmode=disable"


def _scalar(connection, query):
    return connection.execute(query).fetchone()[0]
