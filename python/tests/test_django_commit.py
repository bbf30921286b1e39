"""`invalidate_on_commit`."""

import contextlib
from types import SimpleNamespace

import pytest
from django.db import connection, transaction

import weft_mesh as weft
from django_support import RollbackError, databases, in_thread
from support import worker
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
        assert in_thread(lambda: name(1)) == "old"
        assert cache.get(1) == "old"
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
    with transaction.atomic():
        invalidate_on_commit(instance.load, "a")
        instance.load("a")
        instance.pk = None
        assert cache.get("7:a") == "a"
    assert cache.get("7:a") is None


def test_commit_follows_the_given_database(cache):
    with transaction.atomic(using="other"):
        with transaction.atomic():
            invalidate_on_commit(cache, "k", using="other")
            cache.get_or_load("k", lambda: 1)
        assert cache.get("k") == 1
    assert cache.get("k") is None


def test_commit_invalidates_after_an_earlier_callback_raises(name):
    def change():
        transaction.on_commit(lambda: 1 / 0)
        rename("new")
        invalidate_on_commit(name, 1)
        assert in_thread(lambda: name(1)) == "old"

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


def test_manual_transaction_is_refused(cache):
    transaction.set_autocommit(False)
    with pytest.raises(transaction.TransactionManagementError):
        invalidate_on_commit(cache, "k")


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
        assert not connection.run_on_commit
