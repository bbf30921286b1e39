"""Runs the benchmarks, and rewrites the figures of docs/benchmarks.md and the README.

Results are saved per commit in target/bench-docs, so a second run measures only what is missing.
The pages change only once every benchmark has a result from one commit and machine, unless
--partial is given.
"""

import argparse
import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from docgen import headlines, markdown, runner, tables
from docgen.catalog import BENCHMARKS, CHURN, JSON
from docgen.runner import ROOT, BenchmarkError, Run

PAGE = ROOT / "docs/benchmarks.md"
README = ROOT / "README.md"


def say(message: str) -> None:
    print(f"bench-docs: {message}", file=sys.stderr)


def write_blocks(page: Path, blocks: Mapping[str, str]) -> None:
    text = page.read_text()
    for name, block in blocks.items():
        text = markdown.replace_block(text, name, block)
    page.write_text(text)


def render(name: str, run: Run) -> str:
    try:
        figures = tables.RENDERERS[name](run.output)
    except (ArithmeticError, LookupError, TypeError, ValueError) as error:
        path = runner.directory_of(run.commit, name) / "stdout"
        raise BenchmarkError(f"cannot render {path}: {error!r}") from error
    return f"```sh\n{run.command.removesuffix(f' {JSON}')}\n```\n\n{figures}"


def copy_plots(commit: str, name: str) -> None:
    for plot in BENCHMARKS[name].plots:
        shutil.copy(runner.directory_of(commit, name) / f"{plot}.svg", PAGE.parent / "plots")


def origin(runs: Sequence[Run]) -> str:
    if len({run.machine for run in runs}) > 1:
        raise BenchmarkError("the saved results are from different machines; use --again")
    servers = ", ".join(sorted({server for run in runs for server in run.servers}))
    duration = f"{sum(run.seconds for run in runs) / 60:.0f} min"
    row = [f"`{runs[0].commit}`", runs[0].machine, servers, duration]
    return markdown.table(["Commit", "Machine", "Compared servers", "Time after the build"], [row])


def publish(commit: str, only: Sequence[str] | None = None) -> list[str]:
    """Writes all figures except those of churn, or returns the benchmarks without a result.

    With `only`, it writes the figures of those benchmarks, and each states its own origin.
    """
    names = only or [name for name in BENCHMARKS if name != CHURN]
    runs = {name: run for name in names if (run := runner.load(commit, name))}
    if missing := [name for name in names if name not in runs]:
        return missing
    blocks = {name: render(name, run) for name, run in runs.items()}
    if only:
        for name, run in runs.items():
            blocks[name] += f"\n\nCommit `{commit}`; {', '.join([run.machine, *run.servers])}."
    else:
        blocks["origin"] = origin(list(runs.values()))
    readme = headlines.render({name: run.output for name, run in runs.items()})
    write_blocks(PAGE, blocks)
    write_blocks(README, readme)
    for name in names:
        copy_plots(commit, name)
    return []


def publish_churn(commit: str) -> None:
    if not (run := runner.load(commit, CHURN)):
        raise BenchmarkError(f"{CHURN} has no saved result for commit {commit}")
    footer = f"Commit `{commit}`; independent of the hardware."
    write_blocks(PAGE, {CHURN: f"{render(CHURN, run)}\n\n{footer}"})
    copy_plots(commit, CHURN)


def is_saved(commit: str, name: str) -> bool:
    run = runner.load(commit, name)
    return run is not None and run.machine == runner.machine()


def measure(commit: str, names: Sequence[str]) -> list[str]:
    """Returns the names of the benchmarks that failed."""
    # Report missing tools now, instead of an hour into the run.
    for name in names:
        try:
            runner.check_needs(BENCHMARKS[name])
        except BenchmarkError as error:
            say(f"{name} will fail: {error}")
    runner.build(commit, (BENCHMARKS[name] for name in names))
    failed = []
    for number, name in enumerate(names, 1):
        say(f"measuring {name} ({number} of {len(names)})")
        try:
            runner.measure(commit, name, BENCHMARKS[name])
        except (BenchmarkError, OSError) as error:
            say(f"{name}: {error}")
            failed.append(name)
    return failed


def parse_names(text: str) -> list[str]:
    names = text.split(",")
    if unknown := [name for name in names if name not in BENCHMARKS]:
        raise argparse.ArgumentTypeError(
            f"no published benchmark is named {unknown[0]!r}; --help lists them, and "
            "docs/benchmarks.md has the commands of the others"
        )
    return names


def selection(options: argparse.Namespace) -> set[str]:
    return set(options.only or BENCHMARKS.keys() - {CHURN}) - set(options.skip)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench-docs.sh",
        description=__doc__,
        epilog=f"Benchmarks, in running order: {', '.join(BENCHMARKS)}.",
    )
    parser.add_argument("--only", type=parse_names, metavar="A,B", help="run only these benchmarks")
    parser.add_argument("--skip", type=parse_names, default=[], metavar="A,B", help="omit these")
    parser.add_argument("--traces", type=Path, metavar="DIR", help="access traces for hit-ratio")
    parser.add_argument(
        "--partial", action="store_true", help="rewrite only the selected benchmarks' figures"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--again", action="store_true", help="measure even if a result is saved")
    mode.add_argument("--render", metavar="COMMIT", help="only render that commit's saved results")
    options = parser.parse_args()
    if options.traces and not options.traces.is_dir():
        parser.error(f"--traces: {options.traces} is not a directory")
    for _, names in headlines.BLOCKS.values():
        if options.partial and 0 < len(selection(options) & set(names)) < len(names):
            parser.error(f"--partial: the README compares {','.join(names)}; select all or none")
    return options


def main() -> int:
    options = parse_arguments()
    if options.traces:
        os.environ["TRACES"] = str(options.traces.resolve())
    selected = selection(options)
    names, to_measure = [name for name in BENCHMARKS if name in selected], []
    try:
        commit = runner.source_commit(options.render or "HEAD")
        if not options.render:
            runner.check_sources(commit)
            to_measure = [name for name in names if options.again or not is_saved(commit, name)]
        if failed := measure(commit, to_measure):
            say(f"failed, so the pages are unchanged: {','.join(failed)}")
            return 1
        if CHURN in selected:
            publish_churn(commit)
        others = [name for name in names if name != CHURN]
        if others and (missing := publish(commit, others if options.partial else None)):
            say(f"the pages are unchanged until {commit} has results for {','.join(missing)}")
            return int(bool(options.render))
    except BenchmarkError as error:
        say(str(error))
        return 4
    except KeyboardInterrupt:
        say("interrupted; the completed benchmarks are saved")
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
