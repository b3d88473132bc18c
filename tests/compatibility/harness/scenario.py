"""A scenario: a sequence of checks on running programs, which ends at the first failure."""

import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

from .context import Context
from .process import HarnessError, Process
from .result import Result
from .wait import wait_until

T = TypeVar("T")

PATIENCE = 600
"""The seconds to wait for any state. Only a failing run waits that long."""


class Scenario:
    """Counts the checks of a scenario, and owns its directory and its processes."""

    def __init__(self, context: Context, name: str) -> None:
        self.context = context
        self.directory = context.work / name
        self.directory.mkdir()
        self.cleanup = ExitStack()
        self._name = name
        self._passed = 0
        self._started = time.monotonic()

    def run(self, body: Callable[[Scenario], None], *, row: tuple[str, str, str]) -> Result:
        """Runs the scenario. `row` is the program, its version, and what is run."""
        with self.cleanup:
            try:
                body(self)
            except (HarnessError, OSError) as error:
                return Result(*row, self._passed, [f"{self._name}: {error}"])
        return Result(*row, self._passed)

    def check(self, what: str, holds: object, found: object) -> None:
        """Ends the scenario, and reports what was found, unless `holds` is true."""
        if not holds:
            raise HarnessError(f"{what}: found {found}")
        self._passed += 1
        print(f"{time.monotonic() - self._started:5.0f} s  {self._name}: {what}", flush=True)

    def eventually(self, what: str, probe: Callable[[], T | None], interval: float = 0.25) -> T:
        """A check that passes with the first true value of `probe`."""
        value = wait_until(what, probe, PATIENCE, interval)
        self.check(what, True, value)
        return value

    def own(self, process: Process) -> Process:
        """Kills the process at the end of the scenario."""
        return self.cleanup.enter_context(process)

    def write(self, name: str, text: str) -> Path:
        """Writes a file below the scenario's directory."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path


def require_alive(process: Process) -> None:
    """Fails with the end of the log if the process has exited."""
    if not process.alive:
        raise HarnessError(f"a process has exited; {process.log} ends:\n{process.output()[-3000:]}")


def logged(process: Process, text: str) -> bool:
    """Whether a process, which must be running, has logged the text."""
    require_alive(process)
    return text in process.output()


def selected(context: Context, parts: list[str]) -> list[str]:
    """The parts of a suite that the command line selects."""
    if unknown := sorted(set(context.only) - set(parts)):
        raise HarnessError(f"there is no part {unknown[0]}; choose from {', '.join(parts)}")
    return list(context.only) or parts
