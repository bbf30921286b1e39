"""Tests the generator of docs/benchmarks.md without running a real benchmark."""

import json
import os
import re
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

import docs
from docgen import markdown, runner, tables
from docgen.catalog import BENCHMARKS, Benchmark


class GeneratorTest(unittest.TestCase):
    def test_markers_and_plots_match_the_generators(self) -> None:
        page = docs.PAGE.read_text()
        names = [name for name, _ in markdown.BLOCK.findall(page)]
        assert sorted(names) == sorted([*BENCHMARKS, "targets"])
        assert page.count("<!-- begin") == page.count("<!-- end") == len(names)
        assert tables.RENDERERS.keys() == BENCHMARKS.keys()
        plots = {plot for benchmark in BENCHMARKS.values() for plot in benchmark.plots}
        assert set(re.findall(r"\(plots/(\w+)\.svg\)", page)) == plots

    def test_table_rounds_measurements_and_omits_empty_columns(self) -> None:
        text = markdown.table("abcd", [[1234567.8, 1234, None, True], [0.9996, 0.0, "", False]])
        assert text.splitlines() == [
            "| a | b | d |",
            "| ---: | ---: | --- |",
            "| 1,230,000 | 1,234 | Yes |",
            "| 1.00 | 0 | No |",
        ]

    def test_targets_have_their_range_in_every_format(self) -> None:
        target = {"what": "a / b", "needed": 3.0, "at_least": True, "measured": 2.5, "holds": False}
        row = {"label": "a / b", "ratio": 2.5, "target": ">= 3", "is_met": False}
        for output in [
            "  FAIL      2.500 >= 3        a / b (rounds: 2.000 to 4.000)\n",
            json.dumps({"ratios": [target | {"range": {"min": 2.0, "max": 4.0}}]}),
            json.dumps({"rows": [row | {"weft_rounds": [4, 6], "redis_rounds": [1, 3]}]}),
        ]:
            assert tables.targets_in(output) == [
                ["a / b", 2.5, "2.00 to 4.00", "at least 3", False]
            ]

    def test_counts_and_comparisons_without_a_target_are_rows(self) -> None:
        output = "test a::b ... Packets: 2.5 (at most 2)\n  ----      1.500             a / b\n"
        assert tables.targets_in(output) == [
            ["Packets", 2.5, None, "at most 2", False],
            ["a / b", 1.5, None, None, None],
        ]

    def test_failed_benchmarks_keep_their_blocks_and_the_rest_run(self) -> None:
        fakes = {
            "reads": Benchmark("exit 1"),
            "valkey": Benchmark("true", ("no-such-tool",)),
            "build": Benchmark("echo unexpected"),
            "sinks": Benchmark("echo no failures; exit 1", completion_text="failures"),
        }
        directory = self.enterContext(tempfile.TemporaryDirectory())
        page, before = Path(directory) / "page.md", docs.PAGE.read_text()
        page.write_text(before)
        with (
            patch.dict(os.environ, CARGO_TARGET_DIR=directory),
            patch.dict(BENCHMARKS, fakes),
            patch.object(docs, "PAGE", page),
            patch.object(docs, "say"),
            patch.object(runner, "check_sources"),
            patch.object(runner, "machine", return_value="a CPU"),
        ):
            assert docs.regenerate("abc", [*fakes], [*fakes]) == ["reads", "valkey", "build"]
            assert [name for name in fakes if docs.is_saved("abc", name)] == ["build", "sinks"]
        block = f"```sh\n{fakes['sinks'].command}\n```\n\n```text\nno failures\n```\n\n"
        assert page.read_text() == markdown.replace_block(
            before, "sinks", f"{block}Commit `abc`; a CPU."
        )


if __name__ == "__main__":
    unittest.main()
