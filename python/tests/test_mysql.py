"""SQLAlchemy, Django and PyMySQL on a MySQL server, whose catalog shows the queries that write.

`MYSQLD` names the server's program. The default is `mysql-8.4`.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import Any

import pymysql
import pytest
from django.db import DatabaseError, connections, transaction
from django.db.utils import ConnectionHandler
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError

import weft_mesh as weft
from django_support import in_thread
from support import eventually, reserve_ports, run, running
from weft_mesh._orm import routines

pytestmark = pytest.mark.xdist_group("mysql")
pymysql.install_as_MySQLdb()

# Runs a statement in an open transaction, and returns the first value of its result.
Query = Callable[[str], object]

PRICE = "SELECT price FROM prices"
SETUP = """
    CREATE DATABASE shop;
    USE shop;
    CREATE TABLE prices AS SELECT 10 AS price;
    CREATE FUNCTION Reprice() RETURNS int BEGIN UPDATE prices SET price = 99; RETURN 1; END;
    CREATE FUNCTION harmless() RETURNS int READS SQL DATA RETURN 1;
    CREATE VIEW writer AS SELECT reprice() AS result;
    CREATE VIEW Nested AS SELECT * FROM writer;
    CREATE VIEW reader AS SELECT harmless();
    CREATE USER app IDENTIFIED BY 'secret', restricted IDENTIFIED BY 'secret';
    GRANT ALL ON shop.* TO app;
    GRANT SELECT, EXECUTE ON shop.* TO restricted;
"""


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    directory, port = tmp_path_factory.mktemp("mysql"), reserve_ports()
    (log := directory / "log.txt").touch()
    mysqld = [os.environ.get("MYSQLD", "mysql-8.4"), "--no-defaults", f"--log-error={log}"]
    mysqld += [f"--datadir={directory}/data", f"--tmpdir={directory}", "--mysqlx=OFF"]
    mysqld += ["--innodb-flush-method=nosync", "--innodb-redo-log-capacity=32M"]
    mysqld += ["--log-bin-trust-function-creators", *["--user=root"] * (os.geteuid() == 0)]
    run([*mysqld, "--initialize-insecure"])
    # A full path could be too long for a socket. This one is in the data directory.
    mysqld += ["--bind-address=127.0.0.1", f"--port={port}", "--socket=socket"]
    with running(mysqld) as server:
        eventually(lambda: server.poll() is not None or "ready for connections" in log.read_text())
        assert server.poll() is None, log.read_text()
        with pymysql.connect(host="127.0.0.1", port=port, user="root") as root:
            for statement in SETUP.strip().splitlines():
                root.cursor().execute(statement)
        yield port


@pytest.fixture
def user() -> str:
    return "app"


@contextlib.contextmanager
def sqlalchemy(port: int, user: str, **options: object) -> Iterator[Query]:
    def query(statement: str) -> object:
        result = connection.exec_driver_sql(statement)
        return result.returns_rows and result.scalar()

    url = f"mysql+pymysql://{user}:secret@127.0.0.1:{port}/shop"
    engine = create_engine(url, connect_args=options)
    with engine.connect() as connection:
        yield query
    engine.dispose()


@contextlib.contextmanager
def django(port: int, user: str) -> Iterator[Query]:
    def query(statement: str) -> object:
        with connections["mysql"].cursor() as cursor:
            cursor.execute(statement)
            return cursor.description and cursor.fetchone()[0]

    settings = {"ENGINE": "django.db.backends.mysql", "HOST": "127.0.0.1", "PORT": port}
    settings |= {"NAME": "shop", "USER": user, "PASSWORD": "secret"}
    connections["mysql"] = ConnectionHandler({"default": {}, "mysql": settings})["mysql"]
    with contextlib.closing(connections["mysql"]), transaction.atomic("mysql"):
        yield query
        transaction.set_rollback(True, "mysql")


def driver_with_bytes(port: int, user: str) -> contextlib.AbstractContextManager[Query]:
    return sqlalchemy(port, user, use_unicode=False)


@pytest.fixture(params=[sqlalchemy, django, driver_with_bytes])
def query(request: Any, cache: weft.Cache, port: int, user: str) -> Iterator[Query]:
    routines._catalog.cache_clear()
    assert weft.ready()
    with request.param(port, user) as query:
        yield query


@pytest.mark.parametrize("is_first_load", [False, True])
@pytest.mark.parametrize(
    ("statement", "writes"),
    [
        ("SELECT REPRICE()", True),
        ("SELECT `shop`.`reprice` ()", True),
        ("SELECT * FROM Nested", True),
        ("SELECT harmless(), hex(1)", False),
        ("SELECT * FROM reader", False),
    ],
)
def test_stored_function_counts_as_a_write_by_its_declaration(
    cache: weft.Cache, query: Query, statement: str, writes: bool, is_first_load: bool
) -> None:
    if not is_first_load:
        assert cache.get_or_load("before", lambda: query(PRICE)) == 10
    query(statement)
    assert cache.get_or_load("after", lambda: query(PRICE)) == (99 if writes else 10)
    assert in_thread(lambda: cache.get("after")) == (None if writes else 10)


def test_load_that_calls_a_writing_function_is_reported(
    cache: weft.Cache, query: Query, caplog: pytest.LogCaptureFixture
) -> None:
    cache.get_or_load(1, lambda: query("SELECT reprice()"))
    assert in_thread(lambda: cache.get(1)) is None
    assert "READS SQL DATA" in caplog.text


@pytest.mark.parametrize("user", ["restricted"])
def test_view_without_a_visible_definition_is_reported(
    cache: weft.Cache, query: Query, caplog: pytest.LogCaptureFixture
) -> None:
    cache.get_or_load(1, lambda: query("SELECT * FROM writer"))
    assert "SHOW VIEW" in caplog.text


def test_reading_the_catalog_keeps_the_result_of_found_rows(
    cache: weft.Cache, query: Query
) -> None:
    query("SELECT SQL_CALC_FOUND_ROWS * FROM (VALUES ROW(1), ROW(2), ROW(3), ROW(4)) t LIMIT 1")
    assert cache.get_or_load(1, lambda: query("SELECT FOUND_ROWS()")) == 4


def test_failure_of_a_check_is_an_error_of_the_orm_in_a_load_only(
    cache: weft.Cache, query: Query
) -> None:
    # The server now refuses any query that could examine more than a few rows.
    query("SET max_join_size = 2")
    assert query(PRICE) == 10
    with pytest.raises((DBAPIError, DatabaseError), match="MAX_JOIN_SIZE"):
        cache.get_or_load(1, lambda: query(PRICE))


@pytest.mark.parametrize("statement", [PRICE, "BEGIN"])
@pytest.mark.parametrize("autocommit", [False, True])
def test_transaction_of_the_driver_is_reported(
    cache: weft.Cache, port: int, statement: str, autocommit: bool, caplog: pytest.LogCaptureFixture
) -> None:
    price = cache.cached(key="{number}")(lambda db, number: db.cursor().execute(PRICE))
    login = {"user": "app", "password": "secret", "database": "shop"}
    with pymysql.connect(host="127.0.0.1", port=port, autocommit=autocommit, **login) as db:
        price(db, 1)
        db.commit()
        price(db, 2)
        db.commit()
        assert not caplog.text
        db.cursor().execute(statement)
        price(db, 3)
    is_open = statement == "BEGIN" or not autocommit
    assert ("uses a pymysql connection in a transaction" in caplog.text) == is_open
