"""Tests the generator of docs/benchmarks.md without running a real benchmark."""

import json
import os
import re
import shutil
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

import docs
from docgen import headlines, markdown, runner, tables
from docgen.catalog import BENCHMARKS, DEFAULT_SCENARIOS, Benchmark
from docgen.runner import BenchmarkError

PRINT_TABLE = r"printf '| a |\n| --- |\n| 7 |\n'"


def blocks_of(page: Path) -> dict[str, str]:
    return dict(markdown.BLOCK.findall(page.read_text()))


class GeneratorTest(unittest.TestCase):
    def test_markers_and_plots_match_the_generators(self) -> None:
        page = docs.PAGE.read_text()
        names = [name for name, _ in markdown.BLOCK.findall(page)]
        assert sorted(names) == sorted([*BENCHMARKS, "origin"])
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

    def test_readme_repeats_the_figures_of_the_page(self) -> None:
        page, readme = (blocks_of(path) for path in (docs.PAGE, docs.README))
        assert readme.keys() == headlines.BLOCKS.keys()
        for block, count in (("hits", 7), ("speed", 6)):
            figures = re.findall(r"\b\d+(?:[,.]\d+)*\b(?! µs apart)", readme[block])
            tables_of_page = "".join(page[name] for name in headlines.BLOCKS[block][1])
            assert len(figures) == count
            assert all(f"| {figure} |" in tables_of_page for figure in figures)

    def test_readme_summarises_the_staleness_of_the_page(self) -> None:
        page, readme = (blocks_of(path)["staleness"] for path in (docs.PAGE, docs.README))
        lines = (line for line in page.splitlines() if line.startswith("| "))
        (_, *systems), _, *rows = (line[2:-2].split(" | ") for line in lines)
        trials = []
        for fault, *cells in rows:
            for system, text in zip(systems, cells, strict=True):
                parts = re.sub(r" after (\d+) s", r", \1 fresh after seconds", text).split(", ")
                counts = (part.replace(",", "").split(" ", 1) for part in parts)
                fields = {name.replace(" ", "_"): int(count) for count, name in counts}
                trials.append(json.dumps({"fault": fault, "system": system} | fields))
        assert readme.strip() == headlines.staleness("\n".join(trials))

    def test_defaults_show_speed_and_memory_of_each_cache(self) -> None:
        caches = {"moka": 3.0, "quick_cache": 2.0, "weft": 1.0}
        speed = {name: {"cpu_ns": {"1": it}} for name, it in caches.items()}
        memory = {
            name: {"bytes_per_entry": 100 * it, "empty_bytes": 4096 * it, "small_caches_bytes": 0}
            for name, it in caches.items()
        }
        report = {it: memory if it == "default_memory" else speed for it in DEFAULT_SCENARIOS}
        lines = tables.defaults(json.dumps(report)).splitlines()
        assert "| Hit, 10,000 keys | 1.00 | 2.00 | 3.00 |" in lines
        assert "| Bytes per entry, 10,000 entries | 100 | 200 | 300 |" in lines
        assert "| An empty cache, KiB | 4.00 | 8.00 | 12.0 |" in lines

    def test_partial_run_cannot_split_the_table_of_the_readme(self) -> None:
        arguments = patch("sys.argv", ["docs", "--partial", "--only", "invalidation"])
        # This file runs without pytest.
        with arguments, patch("sys.stderr"), self.assertRaises(SystemExit):  # noqa: PT027
            docs.parse_arguments()
        assert headlines.render({"lists": ""}) == {}

    def test_printed_targets_are_omitted(self) -> None:
        printed = markdown.table(["a", "b", "Target for b", "Met"], [["x", 2, "at most 1", False]])
        text = tables.printed_markdown(f"starting\n{printed}\n\nPackets: 3 (at most 2)\n")
        assert text == "| a | b |\n| --- | ---: |\n| x | 2 |\n\nPackets: 3."


class PublicationTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        builds = ('echo built >> "$CARGO_TARGET_DIR/builds"',)
        fakes = {
            "source": Benchmark(PRINT_TABLE, builds=builds),
            "python": Benchmark(f"{PRINT_TABLE}; exit 1", builds=builds, completion_text="7"),
        }
        for name in ("PAGE", "README"):
            copy = Path(shutil.copy(getattr(docs, name), self.directory))
            self.enterContext(patch.object(docs, name, copy))
        self.enterContext(patch.dict(os.environ, CARGO_TARGET_DIR=str(self.directory)))
        self.enterContext(patch.dict(BENCHMARKS, fakes, clear=True))
        self.enterContext(patch.object(docs, "say"))
        self.enterContext(patch.object(runner, "check_sources"))
        self.enterContext(patch.object(headlines, "render", return_value={"speed": "fast"}))
        self.machine = self.enterContext(patch.object(runner, "machine", return_value="a CPU"))
        self.before = docs.PAGE.read_text(), docs.README.read_text()

    def assert_unchanged(self) -> None:
        assert (docs.PAGE.read_text(), docs.README.read_text()) == self.before

    def assert_refused(self, message: str) -> None:
        # This file runs without pytest.
        with self.assertRaisesRegex(BenchmarkError, message):  # noqa: PT027
            docs.publish("abc")
        self.assert_unchanged()

    def test_complete_run_builds_once_and_writes_both_pages(self) -> None:
        assert docs.measure("abc", [*BENCHMARKS]) == docs.publish("abc") == []
        assert (self.directory / "builds").read_text() == "built\n"
        page = blocks_of(docs.PAGE)
        assert "| `abc` | a CPU |" in page["origin"]
        assert all("| a |\n| ---: |\n| 7 |" in page[name] for name in BENCHMARKS)
        assert blocks_of(docs.README)["speed"].strip() == "fast"

    def test_partial_run_writes_only_its_figures_with_their_origin(self) -> None:
        before = blocks_of(docs.PAGE)
        assert docs.measure("abc", ["python"]) == docs.publish("abc", ["python"]) == []
        after = blocks_of(docs.PAGE)
        assert [name for name in after if after[name] != before[name]] == ["python"]
        assert after["python"].endswith("| 7 |\n\nCommit `abc`; a CPU.\n\n")

    def test_failed_benchmarks_publish_nothing_and_the_rest_are_saved(self) -> None:
        BENCHMARKS["reads"] = Benchmark("exit 1", builds=())
        BENCHMARKS["valkey"] = Benchmark("true", ("no-such-tool",), builds=())
        assert docs.measure("abc", ["reads", "valkey", "source", "python"]) == ["reads", "valkey"]
        assert docs.publish("abc") == ["reads", "valkey"]
        self.assert_unchanged()

    def test_commits_are_not_mixed(self) -> None:
        assert docs.measure("abc", ["source"]) == docs.measure("def", ["python"]) == []
        assert docs.publish("def") == ["source"]
        self.assert_unchanged()

    def test_result_of_another_command_is_not_used(self) -> None:
        docs.measure("abc", [*BENCHMARKS])
        BENCHMARKS["python"] = Benchmark(PRINT_TABLE)
        assert docs.publish("abc") == ["python"]

    def test_machines_are_not_mixed(self) -> None:
        docs.measure("abc", ["source"])
        self.machine.return_value = "another CPU"
        docs.measure("abc", ["python"])
        self.assert_refused("different machines")

    def test_unexpected_output_publishes_nothing(self) -> None:
        BENCHMARKS["python"] = Benchmark("echo unexpected", builds=())
        docs.measure("abc", [*BENCHMARKS])
        self.assert_refused("cannot render .*python")


if __name__ == "__main__":
    unittest.main()
