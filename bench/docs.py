"""Runs the benchmarks, and rewrites the tables and plots of docs/benchmarks.md.

Results are saved per commit in target/bench-docs, so a second run measures only what is missing.
"""

import argparse
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from docgen import markdown, runner, tables
from docgen.catalog import BENCHMARKS, JSON
from docgen.runner import ROOT, BenchmarkError, Run

PAGE = ROOT / "docs/benchmarks.md"


def say(message: str) -> None:
    print(f"bench-docs: {message}", file=sys.stderr)


def write_block(name: str, text: str, runs: Sequence[Run]) -> None:
    if len({run.machine for run in runs}) > 1:
        raise BenchmarkError(f"{name} would combine results of different machines; use --again")
    servers = sorted({server for run in runs for server in run.servers})
    origin = "; ".join([f"Commit `{runs[0].commit}`", runs[0].machine, *servers])
    PAGE.write_text(markdown.replace_block(PAGE.read_text(), name, f"{text}\n\n{origin}."))


def publish(commit: str, name: str) -> None:
    """Writes a benchmark's block and plots, and the Targets table once its sources are complete."""
    if not (run := runner.load(commit, name)):
        raise BenchmarkError(f"no saved result for commit {commit}")
    command = run.command.removesuffix(f" {JSON}")
    write_block(name, f"```sh\n{command}\n```\n\n{tables.RENDERERS[name](run.output)}", [run])
    for plot in BENCHMARKS[name].plots:
        shutil.copy(runner.directory_of(commit, name) / f"{plot}.svg", PAGE.parent / "plots")
    if name in tables.TARGETS:
        runs = {source: it for source in tables.TARGETS if (it := runner.load(commit, source))}
        if missing := [source for source in tables.TARGETS if source not in runs]:
            say(f"the Targets table still needs {','.join(missing)}")
        else:
            text = tables.targets({source: it.output for source, it in runs.items()})
            write_block("targets", text, list(runs.values()))


def is_saved(commit: str, name: str) -> bool:
    run = runner.load(commit, name)
    return run is not None and run.machine == runner.machine()


def regenerate(commit: str, names: Sequence[str], to_measure: Sequence[str]) -> list[str]:
    """Returns the names of the benchmarks that failed."""
    # Report missing tools now, instead of hours into the run.
    for name in to_measure:
        try:
            runner.check_needs(BENCHMARKS[name])
        except BenchmarkError as error:
            say(f"{name} will fail: {error}")
    failed = []
    for name in names:
        try:
            if name in to_measure:
                say(f"measuring {name} ({to_measure.index(name) + 1} of {len(to_measure)})")
                runner.measure(commit, name, BENCHMARKS[name])
            publish(commit, name)
        except (BenchmarkError, OSError) as error:
            say(f"{name}: {error}")
            failed.append(name)
        except (ArithmeticError, LookupError, TypeError, ValueError) as error:
            say(f"{name}: cannot render {runner.directory_of(commit, name)}/stdout: {error!r}")
            failed.append(name)
    return failed


def parse_names(text: str) -> list[str]:
    names = text.split(",")
    if unknown := [name for name in names if name not in BENCHMARKS]:
        raise argparse.ArgumentTypeError(f"unknown benchmark {unknown[0]!r}; --help lists them")
    return names


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench-docs.sh",
        description=__doc__,
        epilog=f"Benchmarks, in running order: {', '.join(BENCHMARKS)}.",
    )
    parser.add_argument("--only", type=parse_names, metavar="A,B", help="run only these benchmarks")
    parser.add_argument("--skip", type=parse_names, default=[], metavar="A,B", help="omit these")
    parser.add_argument("--traces", type=Path, metavar="DIR", help="access traces for hit-ratio")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--again", action="store_true", help="measure even if a result is saved")
    mode.add_argument("--render", metavar="COMMIT", help="only render that commit's saved results")
    options = parser.parse_args()
    if options.traces and not options.traces.is_dir():
        parser.error(f"--traces: {options.traces} is not a directory")
    return options


def main() -> int:
    options = parse_arguments()
    if options.traces:
        os.environ["TRACES"] = str(options.traces.resolve())
    selected = set(options.only or BENCHMARKS) - set(options.skip)
    names, to_measure = [name for name in BENCHMARKS if name in selected], []
    try:
        commit = runner.source_commit(options.render or "HEAD")
        if not options.render:
            runner.check_sources(commit)
            to_measure = [name for name in names if options.again or not is_saved(commit, name)]
        if failed := regenerate(commit, names, to_measure):
            say(f"failed: {','.join(failed)}")
            return 1
    except BenchmarkError as error:
        say(str(error))
        return 4
    except KeyboardInterrupt:
        say("interrupted; the completed benchmarks are saved")
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
