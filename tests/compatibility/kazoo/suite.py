"""kazoo's own tests, from its published package, on its own harness."""

import sys
from pathlib import Path
from xml.etree import ElementTree

from harness import Context, HarnessError, Result, Server, call
from harness.exclusions import Exclusions, Outcome, Status
from harness.stand_in import StandIn

HERE = Path(__file__).parent
# One test compares this with the version that the server reports.
SERVER_VERSIONS = {Server.QUORATE: "3.9.5", Server.APACHE: "3.10.0"}
TESTS_FAILED = 1


def prepare(context: Context) -> None:
    StandIn.prepare(context)
    if not context.quick:
        _python(context)


def run(context: Context) -> list[Result]:
    if context.quick:
        return []
    report = context.work / "report.xml"
    plugins = "-p ports -p sasl_order -p sync_first -p no:cacheprovider"
    # The tests mostly wait, so four processes share them.
    options = f"{plugins} -W ignore --numprocesses 4 --dist loadfile"
    command = [str(_python(context)), "-m", "pytest", *options.split(), "--timeout=120"]
    command += [f"--junitxml={report}", "-k", " or ".join(context.only), "--pyargs", "kazoo.tests"]
    env = {
        "CI": "true",
        "PYTHONPATH": str(HERE),
        "ZOOKEEPER_CLASSPATH": "unused",
        "ZOOKEEPER_VERSION": SERVER_VERSIONS[context.server],
    }
    status, output = StandIn(context, "java").run(command, env, context.work)
    if status not in (0, TESTS_FAILED):
        raise HarnessError(f"pytest exited with {status}:\n{output[-4000:]}")
    outcomes = list(map(_outcome, ElementTree.parse(report).iter("testcase")))
    exclusions = Exclusions(HERE / "excluded.txt")
    if not context.only:
        outcomes += exclusions.stale([outcome.test for outcome in outcomes])
    return [exclusions.tally("kazoo", "2.11.0", "its own tests", outcomes)]


def _python(context: Context) -> Path:
    """The interpreter of a virtual environment with kazoo."""
    requirements = HERE / "requirements.txt"

    def install(directory: Path) -> None:
        call([sys.executable, "-m", "venv", directory])
        call([directory / "bin/pip", "install", "--quiet", "--requirement", requirements])

    return context.cached("kazoo-venv", [requirements, sys.version], install) / "bin/python"


def _outcome(case: ElementTree.Element) -> Outcome:
    module_and_class = case.attrib["classname"].rpartition("tests.")[2]
    test = f"{module_and_class}#{case.attrib['name']}"
    statuses = {"failure": Status.FAILED, "error": Status.FAILED, "skipped": Status.SKIPPED}
    for tag, status in statuses.items():
        if (found := case.find(tag)) is not None:
            return Outcome(test, status, found.get("message", ""))
    return Outcome(test, Status.PASSED)
