"""redis-cli and redis-benchmark."""

import csv

from agents import eventually, output_of


def cli(agent, *args, **options):
    return output_of(["redis-cli", "-e", "-u", agent.url, *args], **options).splitlines()


def test_cli_formats_replies_of_both_protocols(agents):
    writer, reader = agents
    assert cli(writer, "HSET", "user", "name", "Ann") == ["1"]
    eventually(lambda: cli(reader, "--no-raw", "HGETALL", "user"), ['1) "name"', '2) "Ann"'])
    assert cli(reader, "-3", "--no-raw", "HGETALL", "user") == ['1# "name" => "Ann"']


def test_cli_runs_a_transaction_from_stdin(agents):
    replies = cli(agents[0], input="MULTI\nSET n 1\nINCR n\nEXEC\n")
    assert replies == ["OK", "QUEUED", "QUEUED", "OK", "2"]
    eventually(lambda: cli(agents[1], "GET", "n"), ["2"])


def test_cli_loads_and_inspects_keys_in_bulk(agents):
    writer, reader = agents
    keys = {f"key:{n}" for n in range(500)}
    commands = "".join(f"SET {key} value\r\n" for key in sorted(keys))
    assert "errors: 0, replies: 500" in cli(writer, "--pipe", input=commands)
    eventually(lambda: set(cli(reader, "--scan", "--pattern", "key:*")), keys)
    assert "Sampled 500 keys in the keyspace!" in cli(reader, "--bigkeys")
    assert "Sampled 500 keys in the keyspace!" in cli(reader, "--memkeys")


def test_benchmark_runs_its_default_suite(agents):
    writer, reader = agents
    load = ["-n", "200", "-c", "4", "-P", "10"]
    output = output_of(["redis-benchmark", "-u", writer.url, "--csv", *load])
    assert "WARNING" not in output
    finished = {row["test"] for row in csv.DictReader(output.splitlines())}
    assert finished >= {"PING_INLINE", "SET", "GET", "INCR", "LPOP", "SPOP", "HSET", "ZPOPMIN"}
    eventually(lambda: reader.control.get("counter:__rand_int__"), "200")


def test_cli_reads_the_refusal_of_a_request_above_the_limit(agents):
    command = ["redis-cli", "-u", agents[0].url, "-x", "SET", "huge"]
    assert "a request has at most 33554432 bytes" in output_of(command, input="x" * (40 << 20))
    assert not agents[0].control.exists("huge")
