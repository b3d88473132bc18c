"""What a suite is given: the options of the run, its directory, and the Java tools."""

import fcntl
import hashlib
import shutil
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from .process import HarnessError, call
from .wait import four_letter_word

SUITES = Path(__file__).resolve().parent.parent
ROOT = SUITES.parent.parent
OUTPUT = ROOT / "target" / "compatibility"
REFERENCE_POM = ROOT / "tests" / "system" / "foreign" / "pom.xml"
"""Pins Apache ZooKeeper, with everything that its server needs."""
CHEAP_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")
"""Within a test, the optimizing compiler and a parallel collector cost more than they gain."""


class Server(StrEnum):
    """The server under test. Apache ZooKeeper is the control."""

    QUORATE = "quorate"
    APACHE = "apache"


@dataclass(frozen=True)
class Context:
    """One run of one suite."""

    programs: Path
    """The directory with `quorate-server` and `quorate-cli`."""
    server: Server
    quick: bool
    only: tuple[str, ...]
    """The parts that `SUITE:PART` has selected. If empty, the suite runs all."""
    work: Path
    """The suite's directory for data and logs. It is empty at first, and is kept afterwards."""

    @property
    def quorate_server(self) -> Path:
        """The server's executable."""
        return self.programs / "quorate-server"

    def cached(self, name: str, inputs: Iterable[Path | str], make: Callable[[Path], None]) -> Path:
        """A directory that `make` fills once for these file contents and strings."""
        digest = hashlib.sha256()
        for each in inputs:
            digest.update(each.read_bytes() if isinstance(each, Path) else each.encode())
        directory = OUTPUT / "cache" / f"{name}-{digest.hexdigest()[:12]}"
        directory.parent.mkdir(parents=True, exist_ok=True)
        with Path(f"{directory}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            complete = directory / ".complete"
            if not complete.exists():
                shutil.rmtree(directory, ignore_errors=True)
                directory.mkdir()
                make(directory)
                complete.touch()
        return directory

    def maven(self, pom: Path) -> list[Path]:
        """The jars of a POM's dependencies. The first call downloads, so make it in `prepare`."""

        def resolve(directory: Path) -> None:
            goal = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath"
            output = f"-Dmdep.outputFile={directory / 'classpath'}"
            command = ["mvn", "--batch-mode", "--quiet", "--file", str(pom), output, goal]
            call(command, env={"MAVEN_OPTS": " ".join(CHEAP_JVM)}, cwd=directory, timeout=1800)

        listing = self.cached(f"{pom.parent.name}-jars", [pom], resolve) / "classpath"
        return [Path(jar) for jar in listing.read_text().strip().split(":")]

    def javac(self, sources: Sequence[Path], classpath: Sequence[Path]) -> Path:
        """Compiles with every warning as an error, and returns the directory of the classes."""
        joined = self.classpath(classpath)

        def compile_to(directory: Path) -> None:
            # The categories `path` and `classfile` report defects of third-party jars.
            lints = ["-Xlint:all,-path,-classfile", "-Werror", "-proc:none"]
            jvm = [f"-J{option}" for option in CHEAP_JVM]
            call(["javac", *jvm, *lints, "-cp", joined, "-d", directory, *sources])

        return self.cached("classes", [*sources, joined], compile_to)

    @staticmethod
    def classpath(entries: Iterable[Path]) -> str:
        """The argument of `java -cp`."""
        return ":".join(map(str, entries))

    def verify_server(self, port: int, expected: Server | None = None) -> None:
        """Fails unless the server on this port is the expected one. It must permit `envi`."""
        self.verify_response(port, four_letter_word(port, "envi"), expected)

    def verify_response(self, port: int, envi: str, expected: Server | None = None) -> None:
        """Like `verify_server`, for a response that the caller has obtained."""
        expected = expected or self.server
        lines = envi.splitlines()
        version = next((line for line in lines if line.startswith("zookeeper.version=")), None)
        if version is None or ("quorate" in version) != (expected is Server.QUORATE):
            raise HarnessError(f"the server on port {port} is not {expected}: {version or lines}")
