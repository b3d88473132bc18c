"""The setup of a suite that migrates the ensemble below one Java program."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from .context import REFERENCE_POM, Context
from .driver import COMMANDS, pinned_version
from .result import Result
from .scenario import Scenario, selected


@dataclass(frozen=True)
class JavaProgram:
    """A program whose suite has a `pom.xml` and Java sources in `directory`, and no quick part."""

    name: str
    directory: Path

    def classpath(self, context: Context) -> list[Path]:
        """Returns the suite's compiled classes and the program's jars."""
        jars = context.maven(self.directory / "pom.xml")
        sources = [COMMANDS, *sorted(self.directory.glob("*.java"))]
        return [context.javac(sources, jars), *jars]

    def prepare(self, context: Context) -> None:
        """Downloads the program and Apache ZooKeeper, and compiles the suite."""
        if not context.quick:
            context.maven(REFERENCE_POM)
            self.classpath(context)

    def run(self, context: Context, body: Callable[[Scenario], None], what: str) -> list[Result]:
        """Runs `body` as the part `migration`. `what` describes it on the page of results."""
        row = (self.name, pinned_version(self.directory / "pom.xml"), what)
        parts = [] if context.quick else selected(context, ["migration"])
        return [Scenario(context, name).run(body, row=row) for name in parts]
