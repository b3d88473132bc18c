"""The command line of the runner."""

import argparse
import importlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import asdict
from pathlib import Path

from . import page
from .context import OUTPUT, ROOT, SUITES, Context, Server
from .isolation import isolated
from .process import HarnessError
from .result import Result


def main() -> int:
    """Runs the selected suites one after another, and returns the exit status."""
    options, selected = _parse()
    contexts = {
        suite: Context(
            programs=options.programs.resolve(),
            server=options.server,
            quick=options.quick,
            only=tuple(parts),
            work=OUTPUT / options.server / suite,
        )
        for suite, parts in selected.items()
    }
    if options.inside:
        ((suite, context),) = contexts.items()
        return _run_inside(suite, context)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    failed, empty = [], []
    for suite, context in contexts.items():
        results = _run(suite, context)
        if results is None or not all(result.ok for result in results):
            failed.append(suite)
        elif not results:
            print(f"SKIPPED {suite}: needs a run without --quick")
            empty.append(suite)
        if results and options.page:
            page.record(suite, results)
    # Only a run of all suites may skip some.
    if options.suites:
        failed += empty
    if options.page:
        options.page.write_text(page.render())
    if contexts:
        print(f"FAILED: {' '.join(failed)}" if failed else "all suites passed")
    return 1 if failed else 0


def _parse() -> tuple[argparse.Namespace, dict[str, list[str]]]:
    """Returns the options, and the selected parts of each selected suite."""
    known = sorted(path.parent.name for path in SUITES.glob("*/suite.py"))
    parser = argparse.ArgumentParser(
        description="Runs other projects' programs and test suites against the server."
    )
    add = parser.add_argument
    add("suites", nargs="*", metavar="SUITE[:PART]", help=f"default: {' '.join(known)}")
    release = ROOT / "target" / "release"
    add("--programs", type=Path, default=release, metavar="DIR", help="default: target/release")
    add("--server", type=Server, choices=list(Server), default=Server.QUORATE)
    add("--quick", action="store_true", help="run only the short part of each suite, if any")
    add("--page", type=Path, metavar="FILE", help="record the results, and write the page")
    add("--no-run", action="store_true", help="write the page from the recorded results")
    add("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    selected: dict[str, list[str]] = {}
    for argument in options.suites or ([] if options.no_run else known):
        suite, _, part = argument.partition(":")
        if suite not in known:
            parser.error(f"there is no suite {suite}; choose from {', '.join(known)}")
        selected.setdefault(suite, []).extend([part] if part else [])
    if options.no_run and (selected or not options.page):
        parser.error("--no-run needs --page, and takes no suite")
    partial = options.quick or any(selected.values())
    if options.page and (partial or options.server is not Server.QUORATE):
        parser.error("--page records only full runs against Quorate")
    needs_server = selected and options.server is Server.QUORATE
    if needs_server and not (options.programs / "quorate-server").is_file():
        parser.error(f"{options.programs} has no quorate-server; run `cargo build --release`")
    return options, selected


def _run(suite: str, context: Context) -> list[Result] | None:
    """Prepares a suite, runs it in its namespaces, and prints its results, if it has finished."""
    print(f"=== {suite}: logs are in {context.work}", flush=True)
    started, cpu_before = time.monotonic(), _cpu_seconds()
    shutil.rmtree(context.work, ignore_errors=True)
    context.work.mkdir(parents=True)
    try:
        if prepare := getattr(importlib.import_module(f"{suite}.suite"), "prepare", None):
            prepare(context)
    except HarnessError as error:
        print(f"{suite}: {error}", flush=True)
        return None

    command = [sys.executable, str(SUITES / "run"), "--inside", f"--server={context.server}"]
    command += [f"--programs={context.programs}", *(["--quick"] if context.quick else [])]
    command += [f"{suite}:{part}" for part in context.only] or [suite]
    # If this process is interrupted, `run` kills `unshare`, and that ends the PID namespace.
    if subprocess.run(isolated(command), stdin=subprocess.DEVNULL).returncode:
        return None

    results = [Result.from_json(each) for each in json.loads(_handover(context).read_text())]
    for result in results:
        for failure in result.failed:
            print(f"FAILED {failure}")
        print(
            f"{result.program} {result.version}: {result.passed} passed, "
            f"{len(result.failed)} failed, {len(result.excluded)} excluded"
        )
    elapsed, cpu = time.monotonic() - started, _cpu_seconds() - cpu_before
    print(f"{suite}: {elapsed:.0f} s elapsed, {cpu:.0f} s of CPU time", flush=True)
    return results


def _run_inside(suite: str, context: Context) -> int:
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    try:
        results: list[Result] = importlib.import_module(f"{suite}.suite").run(context)
    except HarnessError as error:
        print(f"{suite}: {error}", flush=True)
        return 1
    _handover(context).write_text(json.dumps(list(map(asdict, results))))
    return 0


def _handover(context: Context) -> Path:
    return context.work / "results.json"


def _cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system
