"""Helpers for the Python benchmarks: processes in a private mesh, and summary statistics."""

import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from docgen.markdown import cell
from resp import BenchmarkError

TIMEOUT_S = 60
# It imports nothing, so that a member's memory before Weft is that of a bare interpreter.
INTERPRETER = "import sys\nfor line in sys.stdin: exec(line); print(flush=True)"
JOIN = f"import weft_mesh as weft; assert weft.ready({TIMEOUT_S}), weft.status()"


class Member:
    """A Python process that runs one line at a time, and exits when `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        command = [sys.executable, "-c", INTERPRETER]
        self.process = stack.enter_context(
            subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )

    def run(self, line: str) -> str:
        assert self.process.stdin
        assert self.process.stdout
        print(line, file=self.process.stdin, flush=True)
        if not (reply := self.process.stdout.readline()):
            raise BenchmarkError(f"a member of the mesh failed to run `{line}`")
        return str(reply)

    def number(self, expression: str) -> float:
        return float(self.run(f"print({expression}, end='')"))

    def memory_mib(self, kind: str) -> float:
        """Returns the process's `Rss` or `Pss`."""
        rollup = Path(f"/proc/{self.process.pid}/smaps_rollup").read_text()
        return int(rollup.split(f"\n{kind}:")[1].split()[0]) / 1024


def use_private_mesh(stack: contextlib.ExitStack) -> None:
    """Puts this process and its children in a mesh of their own, on loopback."""
    for name in [name for name in os.environ if name.startswith("WEFT_")]:
        del os.environ[name]
    os.environ["WEFT_RUNTIME_DIR"] = stack.enter_context(tempfile.TemporaryDirectory())
    os.environ["WEFT_CLUSTER"] = "bench"


def summary(figures: Sequence[float]) -> tuple[float, str]:
    """Returns the median and the range."""
    return float(statistics.median(figures)), f"{cell(min(figures))} to {cell(max(figures))}"
