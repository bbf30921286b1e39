"""The hooks in Django and SQLAlchemy: their cost, their switch, and an ORM that has changed."""

import pytest

from support import ROOT, RemoteError, worker

SOURCE = f"""
    import sys
    sys.path.insert(0, {str(ROOT / "python/tests")!r})
    from apps.orm_work import *
    import weft_mesh as weft
"""


def test_orm_work_without_a_cached_call_takes_few_more_calls(tmp_path):
    with worker(tmp_path, SOURCE) as script:
        bare = script("calls()")
        assert script("[weft.Cache(f'cache-{n}') for n in range(20)] and weft.ready()")
        assert script("weft.Cache('cache-0').get_or_load(1, lambda: ROW.visits) >= 0")
        hooked = script("calls()")
    print({name: (count, hooked[name]) for name, count in bare.items()})
    assert hooked["get"] > bare["get"]
    assert hooked["attribute"] == bare["attribute"]
    assert [name for name, count in bare.items() if hooked[name] > 1.2 * count] == []


def test_switch_leaves_the_orms_unchanged(tmp_path):
    with worker(tmp_path, SOURCE, WEFT_ORM_HOOKS="off") as script:
        bare = script("calls()")
        script("(cache := weft.Cache('unhooked')).name")
        for module, session in (("django", ""), ("sqlalchemy", "Session(engine), ")):
            script(f"__import__('weft_mesh.{module}').__name__")
            with pytest.raises(RemoteError, match=r"RuntimeError.*unset WEFT_ORM_HOOKS"):
                script(f"weft.{module}.invalidate_on_commit({session}cache, 1)")
        assert script("cache.get_or_load(1, lambda: get() or 7), cache.get(1)") == [7, 7]
        assert script("calls()") == bare


@pytest.mark.parametrize("caching", ["on", "off"])
@pytest.mark.parametrize(
    "name",
    ["Session._identity_lookup", "Connection._handle_dbapi_exception", "instance_dict", "__code__"],
)
def test_missing_private_method_turns_caching_off(tmp_path, name, caching):
    source = f"""{SOURCE}
    from sqlalchemy import Connection, update
    from sqlalchemy.orm.attributes import InstrumentedAttribute as Attribute
    if {name!r} == "instance_dict":
        Attribute.__get__ = (lambda get: lambda *args: get(*args))(Attribute.__get__)
    elif {name!r} == "__code__":
        Attribute.__get__ = __import__("functools").partial(Attribute.__get__)
    else:
        exec("del {name}")
    cache = weft.Cache("renamed")
    from weft_mesh.sqlalchemy import invalidate_on_commit
    def write():
        with Session(engine) as session, session.begin():
            session.execute(update(User).values(visits=9))
            invalidate_on_commit(session, cache, 1)
    """
    other = "import weft_mesh as weft; cache = weft.Cache('renamed'); assert weft.ready()\n"
    with worker(tmp_path, source, WEFT_CACHING=caching) as script, worker(tmp_path, other) as peer:
        assert script("[cache.get_or_load(1, lambda: n) for n in range(2)]") == [0, 1]
        assert name in script("weft.status().problem")
        assert peer("cache.get_or_load(1, int), cache.get(1)") == [0, 0]
        script("write(), weft.flush()")
        assert peer("cache.get(1)") is None
    assert "cannot be tracked" in script.log()


def test_connection_of_another_thread_from_before_the_hooks_is_tracked(tmp_path):
    source = f"""{SOURCE}
    from concurrent.futures import ThreadPoolExecutor
    thread = ThreadPoolExecutor(1)
    thread.submit(raw).result()
    cache = weft.Cache("threads")
    def write():
        with transaction.atomic():
            connection.cursor().execute("CREATE TABLE t (a)")
            cache.get_or_load(1, raw)
    """
    with worker(tmp_path, source) as script:
        stats = script("thread.submit(write).result() or cache.stats().not_stored")
        assert stats == {"transaction": 1}


def test_earlier_listener_that_runs_statements_hides_no_write(tmp_path):
    source = f"""{SOURCE}
    from sqlalchemy import Engine, event, insert
    @event.listens_for(Engine, "do_executemany")
    def run(cursor, statement, parameters, _context):
        cursor.executemany(statement, parameters)
        return True
    cache = weft.Cache("listeners")
    def write():
        with engine.connect() as db:
            db.execute(insert(User), [dict(visits=1), dict(visits=2)])
            return cache.get_or_load(1, lambda: db.scalar(text("SELECT count(*) FROM users")))
    """
    with worker(tmp_path, source) as script:
        assert script("weft.ready(), write(), cache.get(1)") == [True, 3, None]
