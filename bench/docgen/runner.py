"""Runs benchmarks, and saves their output with the commit and machine that produced it."""

import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from .catalog import BENCHMARKS, DEFAULT_REMEDY, REMEDIES, SERVERS, Benchmark

ROOT = Path(__file__).resolve().parents[2]
# Git pathspecs of the files that can affect a measurement. This generator contributes only the
# command, which each result records.
SOURCES = [".", ":!docs", ":!*.md", ":!bench/docgen", ":!bench/*docs.py"]


class BenchmarkError(Exception):
    """A benchmark could not run or failed."""


@dataclass(frozen=True)
class Run:
    command: str
    commit: str
    machine: str
    servers: list[str]
    output: str
    seconds: float


def output_of(*command: str) -> str:
    result = subprocess.run(command, cwd=ROOT, check=False, capture_output=True, text=True)
    if result.returncode != 0:
        raise BenchmarkError(f"{command[0]} failed: {result.stderr.strip()}")
    return result.stdout.rstrip()


def source_commit(revision: str = "HEAD") -> str:
    """Returns the last commit that changed the sources, so that editing docs keeps the results."""
    return output_of("git", "log", "-1", "--format=%H", revision, "--", *SOURCES)[:8]


def check_sources(commit: str) -> None:
    if changes := output_of("git", "status", "--porcelain", "--", *SOURCES):
        raise BenchmarkError(f"results must name a commit; commit or stash these:\n{changes}")
    if source_commit() != commit:
        raise BenchmarkError(f"the sources are no longer those of {commit}; check it out to resume")


def machine() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    cpu = model[1] if model else platform.machine()
    return f"{len(os.sched_getaffinity(0))} cores, {cpu}, Linux {platform.release().split('-')[0]}"


def check_needs(benchmark: Benchmark) -> None:
    conditions = {"root": os.geteuid() == 0, "traces": "TRACES" in os.environ}
    for need in benchmark.needs:
        if not conditions.get(need, shutil.which(need)):
            raise BenchmarkError(f"needs {need}; {REMEDIES.get(need, DEFAULT_REMEDY)}")


def server_version(program: str) -> str:
    text, name = output_of(program, "--version"), SERVERS[program]
    # Valkey's packages also install a redis-server.
    if name.lower() not in text.lower():
        raise BenchmarkError(f"{shutil.which(program)} is not {name}; put {name} first in PATH")
    version = re.search(r"\d+\.\d+\.\d+", text)
    return f"{name} {version[0]}" if version else name


def target_directory() -> Path:
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target")


def directory_of(commit: str, name: str) -> Path:
    return target_directory() / "bench-docs" / commit / name


def load(commit: str, name: str) -> Run | None:
    """Returns the saved result, unless the benchmark's command has changed since."""
    path = directory_of(commit, name) / "run.json"
    run = Run(**json.loads(path.read_text())) if path.exists() else None
    return run if run and run.command == BENCHMARKS[name].command else None


def bash(script: str, commit: str, stdout: IO[str]) -> int:
    defaults = {
        # Otherwise a commit to the documentation would rebuild the agent between measurements.
        "WEFT_COMMIT": commit,
        "WEFT_BINARY": str(target_directory() / "release/weft"),
        "WEFT_BENCH_BINARY": str(target_directory() / "release/weft-bench"),
    }
    command, variables = ["bash", "-ec", script], defaults | os.environ
    return subprocess.call(
        command, cwd=ROOT, env=variables, stdin=subprocess.DEVNULL, stdout=stdout
    )


def build(commit: str, benchmarks: Iterable[Benchmark]) -> None:
    for script in dict.fromkeys(script for benchmark in benchmarks for script in benchmark.builds):
        if bash(script, commit, sys.stderr) != 0:
            raise BenchmarkError(f"this build failed: {script}")


def measure(commit: str, name: str, benchmark: Benchmark) -> None:
    """Saves a run only once it has completed."""
    check_sources(commit)
    check_needs(benchmark)
    servers = [server_version(need) for need in benchmark.needs if need in SERVERS]
    directory, saved = directory_of(commit, f"{name}.partial"), directory_of(commit, name)
    directory.mkdir(parents=True, exist_ok=True)
    script = benchmark.command
    if plots := benchmark.plots:
        destination = directory if len(plots) > 1 else directory / f"{plots[0]}.svg"
        script += f" --plot {shlex.quote(str(destination))}"
    log, start = directory / "stdout", time.monotonic()
    with log.open("w") as stdout:
        status = bash(script, commit, stdout)
    output, completion = log.read_text(), benchmark.completion_text
    if status != 0 and not (status == 1 and completion and completion in output):
        raise BenchmarkError(f"exit code {status}; its output is in {log}")
    run = Run(benchmark.command, commit, machine(), servers, output, time.monotonic() - start)
    (directory / "run.json").write_text(json.dumps(asdict(run)))
    shutil.rmtree(saved, ignore_errors=True)
    directory.rename(saved)
