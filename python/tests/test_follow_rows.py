"""Changed rows invalidate exactly their entries, and no fault leaves one stale."""

import contextlib
import random
import signal
from datetime import date
from uuid import UUID

import pytest

from apps.postgres.database import new_primary, standby_of, url_of
from apps.postgres.follow import Project
from apps.postgres.proxy import proxy
from apps.servers import APPS
from support import eventually

TEXTS = ["plain", "", "a:b", "a/b→c", "a\\", "\\:", "\\N", "\\\\N", "N", "None", "null", "Zoë 🧵"]
VALUES = {
    "smallint": [0, -(2**15)],
    "integer": [42, 2**31 - 1],
    "bigint": [-(2**63), 2**53 + 1],
    "text": [*TEXTS, " \"a\",\n\t'{b}' "],
    "varchar(9)": ["a:b ", "007"],
    "boolean": [True, False],
    "uuid": [UUID("A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"), UUID(int=0)],
    "date": [date(2024, 2, 3), date.min, date.max],
    "mood": ["happy", "So:so\\"],
}
TEMPLATES = ["{a}", "one:{a}", "{a}:{b}", "{{{b}/{a}→{b}}}"]

# Each template has its own caches, so that the text of another cannot remove its entries.
TEMPLATE_APP = f"""
import datetime, itertools
from uuid import UUID
import weft_mesh as weft

loads, functions = itertools.count(), {{}}
for at, template in enumerate({TEMPLATES!r}):
    for role, options in [("keys", {{"key": template}}), ("tags", {{"tags": ["#" + template]}})]:
        cache = weft.Cache(f"{{role}}{{at}}", ttl=None)
        functions[cache.name] = cache.cached(**options)(lambda a, b: next(loads))

def read(value):
    return {{name: function(value, value) for name, function in functions.items()}}
"""

SEED = 1
TABLES = [
    {"table": "users", "namespace": "users", "keys": ["{id}"]},
    {"table": "users", "namespace": "teams", "tags": ["team:{team}"]},
]
WRITES = [
    "INSERT INTO users (id, team, value) VALUES ({id}, {team}, {value})",
    "UPDATE users SET value = {value} WHERE id = {id}",
    "UPDATE users SET team = nullif({team}, 0) WHERE id = {id}",
    "UPDATE users SET id = {other} WHERE id = {id}",
    "UPDATE users SET value = value + 1 WHERE team = {team}",
    "DELETE FROM users WHERE id = {id}",
    "BEGIN; DELETE FROM users WHERE team = {team}; ROLLBACK",
]
FILL = "INSERT INTO users SELECT n, n % 20, n FROM generate_series(0, 199) n"
MIGRATIONS = [
    "ALTER TABLE users ADD COLUMN note text DEFAULT 'new'",
    "ALTER TABLE users ALTER value TYPE bigint USING value + 1",
    "TRUNCATE users",
    FILL,
    "ALTER TABLE users RENAME team TO crew; UPDATE users SET crew = 19 - crew; "
    "ALTER TABLE users RENAME crew TO team",
    "ALTER TABLE users DISABLE TRIGGER USER; UPDATE users SET value = value + 1; {triggers}",
    "CREATE TABLE next AS SELECT id, team, value + 1 AS value FROM users; DROP TABLE users; "
    "ALTER TABLE next RENAME TO users; {triggers}",
]


@pytest.fixture
def project(tmp_path):
    with Project(tmp_path) as project:
        yield project


def test_rows_of_every_type_match_the_keys_and_tags_of_cached(project):
    database, tables = project.enter_context(new_primary()), []
    database.execute("CREATE TYPE mood AS ENUM ('happy', 'So:so\\'); SET DateStyle = 'SQL, DMY'")
    for number, kind in enumerate(VALUES):
        database.execute(f"CREATE TABLE t{number} (a {kind}, b {kind})")
        for at, template in enumerate(TEMPLATES):
            for role, text in [("keys", template), ("tags", f"#{template}")]:
                tables.append({"table": f"t{number}", "namespace": f"{role}{at}", role: [text]})
    project.configure(database.info.port, tables)
    database.execute(project.triggers())
    process = project.worker(TEMPLATE_APP)
    eventually(project.follow().is_active)

    def check(sql, arguments, changed):
        """Requires the entries of `changed` to miss, and returns whether others have survived."""
        untouched = process("read('untouched')")
        before = [(it, process(f"read({it!r})").items()) for it in changed]
        database.execute(sql, arguments)
        eventually(
            lambda: [
                (it, hit) for it, old in before for hit in process(f"read({it!r})").items() & old
            ],
            [],
        )
        return process("read('untouched')") == untouched

    def is_exact(table, value):
        return all(
            [
                check(f"INSERT INTO {table} VALUES (%s, %s)", [value, value], [value]),
                check(f"UPDATE {table} SET a = NULL, b = NULL", [], [value, None]),
                check(f"DELETE FROM {table}", [], [None]),
            ]
        )

    for number, values in enumerate(VALUES.values()):
        for value in values:
            # A follower also flushes when it starts, or if a busy machine has delayed it.
            assert any(is_exact(f"t{number}", value) for _ in range(3)), value


class Workload:
    """Two workers that keep reading, two followers, and random writes that bypass Weft."""

    def __init__(self, project, database, url):
        self.database, self._rng = database, random.Random(SEED)
        source = (APPS / "postgres/readers.py").read_text()
        self.workers = [project.worker(source, DATABASE_URL=url) for _ in range(2)]
        self.followers = [project.follow(), project.follow()]
        for process in 2 * self.workers:
            process(f"start_reader({self._rng.random()})")

    def write(self, count=20):
        """By default, leaves enough entries alone for a missing flush to show."""
        limits = {"id": 200, "other": 200, "team": 20, "value": 10**6}
        for sql in self._rng.choices(WRITES, k=count):
            fields = {name: self._rng.randrange(limit) for name, limit in limits.items()}
            self.database.execute(sql.format(**fields))

    def converge(self, frozen=()):
        """Must follow each fault, because the next one's flush would conceal a stale entry."""
        running = [it for it in self.followers if it not in frozen]
        self.write()
        eventually(lambda: all(it.is_following() for it in running))
        eventually(lambda: any(it.is_active() for it in running))
        eventually(lambda: [it("[stale(), is_full()]") for it in self.workers], [[[], True]] * 2)

    def signal_agents(self, number, count):
        """Begins with the publisher, and returns the followers that were chosen."""
        chosen = sorted(self.followers, key=lambda it: not it.is_active())[:count]
        self.write()
        for follower in chosen:
            follower.signal_agent(number)
        return chosen

    @contextlib.contextmanager
    def frozen(self, count):
        chosen = self.signal_agents(signal.SIGSTOP, count)
        yield chosen
        for follower in chosen:
            follower.signal_agent(signal.SIGCONT)


def test_caches_converge_after_writes_migrations_follower_faults_and_a_promotion(project):
    first_server = project.enter_context(contextlib.ExitStack())
    primary = first_server.enter_context(new_primary())
    primary.execute(f"CREATE TABLE users (id int, team int, value int); {FILL}")
    standby = project.enter_context(standby_of(primary))
    address = project.enter_context(proxy(primary.info.port))
    project.configure(port := address.server_address[1], TABLES)
    primary.execute(triggers := project.triggers())
    load = Workload(project, primary, url_of(port))
    load.converge()
    load.write(1000)
    load.converge()

    for migration in MIGRATIONS:
        print(migration)
        primary.execute(migration.format(triggers=triggers))
        load.converge()

    for count in (1, 2):
        load.signal_agents(signal.SIGKILL, count)
        load.converge()
    with load.frozen(1) as frozen:
        load.converge(frozen)
    load.converge()
    with load.frozen(2):
        # Once only the workers and the supervisors remain, nothing invalidates.
        eventually(lambda: len(load.workers[0]("weft.status().members")), 4)
        eventually(lambda: load.write() or bool(load.workers[0]("stale()")))
    load.converge()

    # The old primary takes more writes, which the caches see and the failover then loses.
    replayed = "SELECT pg_last_wal_replay_lsn() >= %s"
    position = primary.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
    eventually(lambda: standby.execute(replayed, position).fetchone(), (True,))
    assert standby.execute("SELECT pg_promote()").fetchone() == (True,)
    load.converge()
    first_server.close()
    load.database, address.target_port = standby, standby.info.port
    load.converge()
    load.write(200)
    load.converge()
