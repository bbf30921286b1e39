"""Django's transactions, and `invalidate_on_commit`."""

import contextlib
import unittest
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.db.models import QuerySet
from django.test import TestCase

import weft_mesh as weft
from django_support import RollbackError, databases, in_thread
from support import until_stored, worker
from weft_mesh.django import invalidate_on_commit


@pytest.fixture(autouse=True)
def _databases(_private_mesh, tmp_path):
    assert weft.ready()
    with databases(tmp_path):
        yield


@pytest.fixture
def name(cache):
    """A cached query."""
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE users AS SELECT 1 AS id, 'old' AS name")

    @cache.cached(key="{id}", tags=["user:{id}"])
    def name(id):  # noqa: A002
        with connection.cursor() as cursor:
            return cursor.execute("SELECT name FROM users WHERE id = %s", [id]).fetchone()[0]

    return name


def rename(name):
    with connection.cursor() as cursor:
        cursor.execute("UPDATE users SET name = %s", [name])


@pytest.mark.parametrize("form", ["position", "name", "key", "keys", "tag"])
def test_commit_removes_what_was_cached_during_the_transaction(cache, name, form):
    with transaction.atomic():
        rename("new")
        {
            "position": lambda: invalidate_on_commit(name, 1),
            "name": lambda: invalidate_on_commit(name, id=1),
            "key": lambda: invalidate_on_commit(cache, 1),
            "keys": lambda: invalidate_on_commit(cache, 2, 1),
            "tag": lambda: invalidate_on_commit(cache, tag="user:1"),
        }[form]()
        assert in_thread(lambda: until_stored(cache, 1, lambda: name(1))) == "old"
    assert name(1) == "new"


def test_commit_reaches_other_processes(cache, tmp_path):
    source = f"import weft_mesh as weft; cache = weft.Cache({cache.name!r}); assert weft.ready()\n"
    with worker(tmp_path, source) as other:
        with transaction.atomic():
            invalidate_on_commit(cache, "k")
            weft.flush()
            assert other("[cache.get_or_load('k', lambda: 1), cache.get('k')]") == [1, 1]
        weft.flush()
        assert other("cache.get('k')") is None


def test_commit_uses_the_key_of_a_bound_method_at_call_time(cache):
    class Model(SimpleNamespace):
        @cache.cached(key="{self.pk}:{field}")
        def load(self, field):
            return field

    instance = Model(pk=7)
    instance.load("a")
    with transaction.atomic():
        invalidate_on_commit(instance.load, "a")
        instance.pk = None
        assert in_thread(lambda: cache.get("7:a")) == "a"
    assert cache.get("7:a") is None


def test_commit_follows_the_given_database(cache):
    with transaction.atomic(using="other"):
        with transaction.atomic():
            invalidate_on_commit(cache, "k", using="other")
        in_thread(lambda: until_stored(cache, "k", lambda: cache.get_or_load("k", lambda: 1)))
        assert in_thread(lambda: cache.get("k")) == 1
    assert cache.get("k") is None


def test_commit_invalidates_after_an_earlier_callback_raises(name):
    def change():
        transaction.on_commit(lambda: 1 / 0)
        rename("new")
        invalidate_on_commit(name, 1)
        assert in_thread(lambda: name(1)) == "old"

    assert name(1) == "old"
    # An exception that is kept also keeps the callbacks that it skipped.
    with pytest.raises(ZeroDivisionError) as kept:
        transaction.atomic(change)()
    assert name(1) == "new", kept


def test_commit_runs_later_callbacks_if_the_mesh_fails(cache, monkeypatch, caplog):
    ran = []
    with transaction.atomic():
        invalidate_on_commit(cache, "k")
        transaction.on_commit(lambda: ran.append(True))
        monkeypatch.setattr("weft_mesh._peer.start", lambda: "no socket")
    assert ran
    assert "no socket" in caplog.text


def test_commit_that_violates_a_constraint_invalidates_nothing(name, published):
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE TABLE t (a PRIMARY KEY, b REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
        )

    def change():
        with connection.cursor() as cursor:
            cursor.execute("INSERT INTO t VALUES (1, 2)")
        rename("new")
        invalidate_on_commit(name, 1)
        assert name(1) == "new"

    with pytest.raises(IntegrityError):
        transaction.atomic(change)()
    assert (name(1), published) == ("old", [])


def test_transaction_reads_its_own_write(name):
    assert name(1) == "old"
    with transaction.atomic():
        rename("new")
        invalidate_on_commit(name, 1)
        assert name(1) == "new"


@pytest.mark.parametrize("is_savepoint", [False, True])
def test_rollback_removes_uncommitted_data(name, is_savepoint):
    with transaction.atomic() if is_savepoint else contextlib.nullcontext():
        with contextlib.suppress(RollbackError), transaction.atomic():
            rename("new")
            invalidate_on_commit(name, 1)
            assert name(1) == "new"
            raise RollbackError
        assert name(1) == "old"


def test_autocommit_invalidates_at_once_without_connecting(cache):
    cache.get_or_load("k", lambda: 1)
    invalidate_on_commit(cache, "k")
    assert cache.get("k") is None
    assert connection.connection is None


def test_manual_transaction_invalidates_at_its_commit(cache, name):
    assert name(1) == "old"
    transaction.set_autocommit(False)
    rename("new")
    invalidate_on_commit(name, 1)
    assert (in_thread(lambda: name(1)), name(1)) == ("old", "new")
    transaction.commit()
    assert name(1) == cache.get(1) == "new"


def test_commit_keeps_the_order(cache, published, monkeypatch):
    monkeypatch.setattr(connection, "_commit", lambda: published.append("COMMIT"))
    with transaction.atomic():
        transaction.on_commit(lambda: published.append("callback"))
        invalidate_on_commit(cache, "user")
        invalidate_on_commit(cache, "page")
    assert published == ["COMMIT", *["user", "page"] * 2, "callback"]


@pytest.mark.parametrize(("age_max_s", "count"), [(0, 2), (3600, 1)])
def test_commit_renews_an_old_intent_for_released_peers(cache, monkeypatch, age_max_s, count):
    monkeypatch.setattr("weft_mesh._table.INTENT_AGE_MAX_S", age_max_s)
    awaited = []
    monkeypatch.setattr("weft_mesh._peer.hand_over", lambda _, guard=None: awaited.append(guard))
    with transaction.atomic():
        invalidate_on_commit(cache, "k")
        [change] = weft._transactions.entered()[0].pending
        guards = change._guards
    assert (len(guards), awaited) == (count, [guards[-1], None])


@pytest.mark.parametrize("end", ["rollback", "close", "failed rollback"])
def test_rollback_invalidates_nothing(cache, name, published, monkeypatch, end):
    assert name(1) == "old"
    with contextlib.suppress(RollbackError), transaction.atomic():
        rename("new")
        invalidate_on_commit(name, 1)
        if end == "close":
            connection.close()
        elif end == "failed rollback":
            monkeypatch.setattr(connection, "_rollback", Mock(side_effect=OperationalError))
        raise RollbackError
    assert (cache.get(1), published) == ("old", [])


def test_invalidation_after_a_manual_commit_needs_no_other(cache, name, published):
    transaction.set_autocommit(False)
    rename("new")
    transaction.commit()
    invalidate_on_commit(cache, 1)
    invalidate_on_commit(cache, 2)
    assert published == ["1", "2"]


def test_turning_autocommit_on_invalidates_as_a_commit_does(name):
    assert name(1) == "old"
    transaction.set_autocommit(False)
    connection.cursor().execute("BEGIN")
    rename("new")
    invalidate_on_commit(name, 1)
    transaction.set_autocommit(True)
    assert name(1) == "new"


@pytest.mark.parametrize("is_on_commit", [False, True])
def test_rollback_removes_a_row_that_the_hooks_did_not_see(cache, name, is_on_commit):
    with contextlib.suppress(RollbackError), transaction.atomic():
        rename("new")
        invalidate_on_commit(name, 1) if is_on_commit else name.invalidate(1)
        in_thread(lambda: until_stored(cache, 1, lambda: cache.get_or_load(1, lambda: "new")))
        raise RollbackError
    assert cache.get(1) is None


@pytest.mark.parametrize("is_block", [False, True])
def test_commit_repeats_an_invalidation_that_was_too_early(cache, name, is_block):
    with transaction.atomic():
        with name.changing(1) if is_block else contextlib.nullcontext():
            rename("new")
        None if is_block else name.invalidate(1)
        assert in_thread(lambda: until_stored(cache, 1, lambda: name(1))) == "old"
    assert name(1) == "new"


@pytest.mark.parametrize("is_closed", [False, True])
def test_uncommitted_write_reaches_no_other_thread(cache, name, is_closed):
    with contextlib.suppress(RollbackError), transaction.atomic():
        rename("new")
        assert [name(1), in_thread(lambda: name(1)), name(1)] == ["new", "old", "new"]
        assert async_to_sync(cache.get_or_load_async)(1, sync_to_async(lambda: name(1))) == "new"
        connection.close() if is_closed else None
        raise RollbackError
    assert cache.get(1) == "old"


def test_commit_repeats_an_invalidation_from_before_its_first_statement(name):
    with transaction.atomic():
        invalidate_on_commit(name, 1, using="other")
        rename("new")
        assert in_thread(lambda: name(1)) == "old"
    assert name(1) == "new"


def test_loader_that_writes_is_stored_only_if_it_commits(cache, name):
    with transaction.atomic():
        cache.get_or_load("inside", lambda: rename("new") or 1)
    cache.get_or_load("own", transaction.atomic(lambda: rename("newer") or 1))
    assert (cache.get("inside"), cache.get("own")) == (None, 1)


def test_reader_hits_and_stores_only_what_has_not_changed_since(cache, name):
    with transaction.atomic():
        name.__wrapped__(1)
        in_thread(lambda: (rename("new"), name.invalidate(1)))
        assert (name(1), cache.get(1)) == ("old", None)
        assert cache.get_or_load(2, list) is cache.get(2)
        assert in_thread(lambda: name(1)) == name(1) == "new"


@pytest.mark.parametrize("is_late", [False, True])
def test_reader_is_protected_without_importing_the_integration(name, tmp_path, is_late):
    create = "cache = weft.Cache('reader'); assert weft.ready()"
    source = f"""
        import weft_mesh as weft
        from django.conf import settings
        settings.configure(DATABASES={connections.settings!r})
        from django.db import connection, transaction
        read = lambda: connection.cursor().execute("SELECT name FROM users").fetchall()[0][0]
        {"" if is_late else create}
        transaction.atomic().__enter__(), read()
        {create}
    """
    with worker(tmp_path, source) as reader:
        assert reader("read()") == "old"
        rename("new")
        weft.Cache("reader").invalidate(1)
        weft.flush()
        assert reader("cache.get_or_load(1, read)") == "old"
        reader("transaction.atomic().__exit__(None, None, None)")
        assert reader("[cache.get_or_load(1, read), cache.get(1)]") == ["new", "new"]


def test_test_case_caches_and_runs_transactions_as_production_does(cache, name):
    class Case(TestCase):
        def runTest(self):  # noqa: N802
            rename("fixture")
            assert name(1) == cache.get(1) == "fixture"
            with self.captureOnCommitCallbacks() as callbacks, transaction.atomic():
                rename("new")
                assert name(1) == "new"
                invalidate_on_commit(name, 1)
            assert (name(1), cache.get(1), len(callbacks)) == ("new", "new", 1)

    result = unittest.TestSuite([Case()]).run(unittest.TestResult())
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])
    assert name(1) == "old"


def test_lazy_query_set_is_reported(cache, caplog):
    cache.get_or_load(1, QuerySet)
    assert "has not been evaluated" in caplog.text


def test_cursor_is_not_cached(cache, caplog):
    assert cache.get_or_load(1, connection.cursor) is not cache.get_or_load(1, connection.cursor)
    assert "is not cached" in caplog.text


def test_bad_arguments_raise_inside_the_transaction(cache, name):
    with transaction.atomic():
        for target, args, kwargs, error, message in [
            (len, [1], {}, TypeError, "cached function or a Cache"),
            (name, [1, 2], {}, TypeError, "uses only"),
            (name, [], {"pk": 1}, TypeError, "'pk'"),
            (cache, [], {}, TypeError, "keys or"),
            (cache, [1], {"tag": "t"}, TypeError, "keys or"),
            (cache, [], {"tags": ["t"]}, TypeError, "keys or"),
            (cache, [object()], {}, TypeError, "object"),
            (cache, [], {"tag": ""}, ValueError, "0 bytes"),
        ]:
            with pytest.raises(error, match=message):
                invalidate_on_commit(target, *args, **kwargs)
        assert name(1) is cache.get(1)


def test_transaction_that_begins_with_raw_sql_is_reported(name, caplog):
    with transaction.atomic():
        name(1)
    assert not caplog.text
    with connection.cursor() as cursor:
        cursor.execute("BEGIN")
    assert "raw SQL" in caplog.text
