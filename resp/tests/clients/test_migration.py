"""Moving data between redis-server and the agents, and monitoring them with the tools for Redis."""

import contextlib
import json
import random
import socket
import subprocess
import urllib.request

import pytest
import redis

from agents import TIMEOUT_S, WEFT, eventually, output_of, reserve_port, running

LARGE = random.Random(1).randbytes(1_500_000)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def redis_server(directory, *flags):
    """Yields the URL of a new server."""
    port = reserve_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *flags]
    with running(command, cwd=directory, stdout=subprocess.DEVNULL):
        eventually(lambda: is_listening(port))
        url = f"redis://127.0.0.1:{port}"
        eventually(lambda: redis.from_url(url).info()["loading"], 0)
        yield url


@pytest.fixture
def source(tmp_path):
    """The URL of a server with every type, in small and large forms."""
    with redis_server(tmp_path, "--databases", "20", "--aof-use-rdb-preamble", "no") as url:
        client = redis.from_url(url)
        client.mset({b"\xff\r\n": "", "large": LARGE} | {f"key{n}": n for n in range(600)})
        for name, items in {"small": ["a", "7"], "large": [*range(700), LARGE]}.items():
            client.rpush(f"{name}-list", *items)
            client.sadd(f"{name}-set", *items)
            client.hset(f"{name}-hash", mapping={item: item for item in items})
            client.zadd(f"{name}-zset", dict.fromkeys(items, 0.1) | {"end": "-inf"})
            client.expire(f"{name}-hash", 10_500)
        ids = [client.xadd("stream", {"n": item}) for item in [*range(600), LARGE]]
        client.xgroup_create("stream", "group", 0)
        client.xreadgroup("group", "ann", {"stream": ">"}, count=5)
        client.xtrim("stream", minid=ids[1], approximate=False)
        client.xdel("stream", ids[3])
        client.xgroup_create("empty", "group", mkstream=True)
        redis.from_url(url, db=3).set("elsewhere", "x", ex=20_500)
        yield url


def contents(url):
    """Reads everything, without the code that copies it."""
    found = {}
    for db in (0, 3):
        client = redis.from_url(url, db=db)
        for key in client.scan_iter(count=1000):
            found[db, key] = (value_of(client, key), client.ttl(key) // 1000)
    return found


def value_of(client, key):
    match client.type(key):
        case b"list":
            return client.lrange(key, 0, -1)
        case b"set":
            return client.smembers(key)
        case b"hash":
            return client.hgetall(key)
        case b"zset":
            return client.zrange(key, 0, -1, withscores=True)
        case b"stream":
            return client.xrange(key), client.xinfo_groups(key), client.xpending(key, "group")
    return client.get(key)


def copy(direction, url, agent):
    """Returns the exit code, the summary and the diagnostics."""
    command = [WEFT, "redis", direction, url, "--resp", agent.url, "--output", "json"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.returncode, json.loads(result.stdout or "{}"), result.stderr


def test_import_and_export_keep_everything_and_only_read_the_source(empty_mesh, source, tmp_path):
    leader, follower = empty_mesh
    expected, client = contents(source), redis.from_url(source)
    changes = client.info()["rdb_changes_since_last_save"]
    leader.control.mset({"small-list": "old", "large-set": "old"})
    summary = {"schema": 1, "copied": 613, "verified": 613, "failed": 0, "other": 0}
    assert copy("import", source, follower) == (0, summary, "")
    assert copy("import", source, leader) == (0, summary | {"copied": 0}, "")
    assert contents(leader.url) == expected
    assert client.info()["rdb_changes_since_last_save"] == changes
    with redis_server(tmp_path) as target:
        assert copy("export", f"{target}/3", follower)[1]["copied"] == 1
        assert copy("export", target, follower) == (0, summary | {"copied": 612}, "")
        assert contents(target) == expected


def test_import_names_each_key_that_it_cannot_copy(empty_mesh, source):
    leader = empty_mesh[0]
    redis.from_url(source).rpush("huge", "first", bytes(33 << 20))
    redis.from_url(source, db=17).set("far\x1b", "x")
    leader.control.set("huge", "old")
    code, summary, errors = copy("import", source, leader)
    assert (code, summary["copied"], summary["verified"], summary["failed"]) == (1, 613, 613, 2)
    assert 'database 0, key "huge"' in errors
    assert 'database 17, key "far\\u{1b}"' in errors
    assert (leader.control.get("huge"), leader.control.keys("weft-copy*")) == ("old", [])


def test_copy_refuses_wrong_addresses_and_hides_passwords(empty_mesh):
    leader, follower = empty_mesh
    for url, expected in [
        (follower.url, 2),
        (f"redis://127.0.0.1:{reserve_port()}?db=2", 2),
        ("http://ann:secret@127.0.0.1:1", 2),
        (f"redis://ann:secret@127.0.0.1:{reserve_port()}", 3),
    ]:
        code, _, errors = copy("import", url, leader)
        assert (code, "secret" in errors) == (expected, False), errors


def test_migrate_brings_keys_in_and_an_rdb_file_takes_them_out(empty_mesh, source, tmp_path):
    leader, follower = empty_mesh
    expected = contents(source)
    for db in (0, 3):
        client = redis.from_url(source, db=db, socket_timeout=TIMEOUT_S)
        client.migrate("127.0.0.1", leader.port, client.keys(), db, 1000 * TIMEOUT_S)
    leader.control.wait(1, 0)
    output_of(["redis-cli", "-u", follower.url, "--rdb", tmp_path / "dump.rdb"])
    with redis_server(tmp_path, "--sanitize-dump-payload", "yes") as restored:
        assert contents(restored) == expected


def test_append_only_file_can_be_piped_in(empty_mesh, source, tmp_path):
    client = redis.from_url(source)
    # The file of Redis itself loses the pending entries that were deleted.
    client.xautoclaim("stream", "group", "ann", 0)
    client.bgrewriteaof()
    eventually(lambda: client.info()["aof_rewrite_in_progress"], 0)
    with next(tmp_path.glob("appendonlydir/*.base.aof")).open() as file:
        output_of(["redis-cli", "-u", empty_mesh[0].url, "--pipe"], stdin=file)
    assert contents(empty_mesh[0].url) == contents(source)


def test_exporter_and_cli_get_true_figures(agents):
    agent, port = agents[0], reserve_port()
    client = agent.control
    client.config_resetstat()
    for number in range(7):
        client.set(f"key{number}", "x" * 10_000)
    client.config_set("slowlog-log-slower-than", 1)
    client.eval("for i = 1, 100000 do end", 0)
    client.config_set("slowlog-log-slower-than", -1)
    (slow,) = client.slowlog_get(1)
    address = f"127.0.0.1:{port}"
    command = [
        "prometheus-redis-exporter",
        "-redis.addr",
        agent.url,
        "-web.listen-address",
        address,
    ]
    with running(command):
        eventually(lambda: is_listening(port))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        lines = opener.open(f"http://{address}/metrics").read().decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line.startswith("redis_"))
    metrics = {name: float(value) for name, value in pairs}
    assert metrics['redis_commands_total{cmd="set"}'] == 7
    assert (
        metrics['redis_commands_duration_seconds_total{cmd="eval"}'] >= slow["duration"] / 1e6 > 0
    )
    assert metrics["redis_slowlog_last_id"] == slow["id"]
    used = 7 * client.memory_usage("key0")
    assert (
        70_000 < used == metrics["redis_memory_used_bytes"] < metrics["redis_memory_used_rss_bytes"]
    )
    assert f"7 strings with {used} bytes" in output_of(["redis-cli", "-u", agent.url, "--memkeys"])
