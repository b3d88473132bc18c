"""Two standalone masters and a worker: a migration, an election, a failover, and a rollback."""

import itertools
import json
import re
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from harness import CHEAP_JVM, Context, HarnessError, Process, Result, Server, call
from harness.driver import Driver, java
from harness.ensemble import CONNECT_STRING, Ensemble
from harness.process import Command
from harness.program import JavaProgram
from harness.scenario import Scenario, logged, require_alive

_PROGRAM = JavaProgram("Spark", Path(__file__).parent)
_HOST = "127.0.0.1"
_MASTERS = {7077: 8080, 7078: 8081}
"""The port of the web UI for each master's port."""
_MASTER_URL = "spark://" + ",".join(f"{_HOST}:{port}" for port in _MASTERS)
_ELECTION = "/spark/leader_election/"
_RECOVERY = "/spark/master_status"
_OPENED = ("java.lang", "java.lang.invoke", "java.nio", "java.util", "sun.nio.ch")
_WHAT = (
    "Two standalone masters and a worker: migration, an election, a master failover and a "
    "rollback, with a running application. A master that exits on a lost connection is restarted"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


def _state(master: int) -> Any:
    """What a master's web UI reports."""
    url = f"http://{_HOST}:{_MASTERS[master]}/json/"
    with build_opener(ProxyHandler({})).open(url, timeout=10) as response:
        return json.load(response)


class _Cluster:
    """Spark with one running application."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        # The worker starts executors only from a directory that resembles a distribution.
        self._home = scenario.write("home/RELEASE", "").parent
        (self._home / "jars").mkdir()
        self._starts = itertools.count(1)
        self._masters = {port: self._start_master(port) for port in _MASTERS}
        scenario.eventually("the masters start", self._elected)
        resources = ["--cores", "1", "--memory", "1g", "--webui-port", "8082"]
        self._worker = self._start("worker", "worker.Worker", *resources, _MASTER_URL)
        scenario.eventually("the worker registers", self._worker_registered)
        self._driver = Driver(scenario, self._java("SparkDriver"))
        self._start_application("cluster started")

    def _java(self, *arguments: str) -> Command:
        classpath = _PROGRAM.classpath(self._scenario.context)
        settings = {
            "deploy.recoveryMode": "ZOOKEEPER",
            "deploy.zookeeper.url": CONNECT_STRING,
            "master": _MASTER_URL,
            "master.rest.enabled": "false",
            "app.name": "sort",
            "driver.host": _HOST,
            "executor.extraClassPath": Context.classpath(classpath),
            "executor.extraJavaOptions": " ".join(CHEAP_JVM),
            "ui.enabled": "false",
        }
        options = [f"-Dspark.{key}={value}" for key, value in settings.items()]
        options += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in _OPENED]
        return java(classpath, f"-Djava.io.tmpdir={self._home}", *options, *arguments)

    def _start(self, name: str, main: str, *arguments: str) -> Process:
        command = self._java(f"org.apache.spark.deploy.{main}", "--host", _HOST, *arguments)
        env = {"SPARK_HOME": str(self._home), "SPARK_SCALA_VERSION": "2.13"}
        log = self._scenario.directory / f"{name}.log"
        return self._scenario.own(Process(command, log, env=env, cwd=self._home))

    def _start_master(self, port: int) -> Process:
        ports = ["--port", str(port), "--webui-port", str(_MASTERS[port])]
        return self._start(f"master-{next(self._starts)}", "master.Master", *ports)

    def _worker_registered(self) -> bool:
        return logged(self._worker, "Successfully registered with master")

    def _supervise(self) -> None:
        """Restarts a master that has lost its leadership. Any other exit is a failure."""
        for port, master in self._masters.items():
            if master.alive:
                continue
            if "Leadership has been revoked" not in master.output():
                raise HarnessError(f"a master has exited unexpectedly; see {master.log}")
            self._masters[port] = self._start_master(port)

    def _elected(self) -> int | None:
        """The active master, if all masters are connected candidates and the others stand by."""
        self._supervise()
        ephemerals = self._ensemble.ephemerals().items()
        candidates = {session for path, session in ephemerals if path.startswith(_ELECTION)}
        if len(candidates) != len(self._masters) or candidates - set(self._ensemble.connected()):
            return None
        statuses = {port: _state(port)["status"] for port in self._masters}
        active = [port for port, status in statuses.items() if status != "STANDBY"]
        return active[0] if len(active) == 1 and statuses[active[0]] == "ALIVE" else None

    def _stored_applications(self) -> list[str]:
        shell = self._scenario.context.programs / "quorate-cli"
        listing = call([shell, "--server", self._ensemble.leader().host, "ls", _RECOVERY])
        return re.findall(r"app_([\w-]+)", listing)

    def _start_application(self, when: str) -> None:
        (self._application,) = self._driver.ask("start")
        self._scenario.eventually(
            f"{when}: a new application is the only one stored for recovery",
            lambda: self._stored_applications() == [self._application],
        )

    def _run_job(self, what: str) -> None:
        require_alive(self._worker)
        words = [str(number) for number in range(100)]
        found = self._driver.ask(f"sort {' '.join(words)}")
        self._scenario.check(what, found == sorted(words), found)

    def verify(self, when: str) -> None:
        """Checks the masters and the application. Replacing it makes the active master write."""
        scenario = self._scenario
        active = scenario.eventually(f"{when}: exactly one master is active", self._elected)
        expired = [each.log for each in self._masters.values() if "change: LOST" in each.output()]
        scenario.check(f"{when}: no running master has lost a session", not expired, expired)
        state = _state(active)
        scenario.check(f"{when}: the worker is known", state["aliveworkers"] == 1, state["workers"])
        found = [each["id"] for each in state["activeapps"]]
        scenario.check(f"{when}: the application is known", found == [self._application], found)
        self._run_job(f"{when}: the application runs a job")
        self._driver.ask("stop")
        self._start_application(when)

    def fail_over(self) -> None:
        """Kills the active master, checks that the standby recovers its state, and restarts it."""
        old = self._scenario.eventually("one master is active, and one stands by", self._elected)
        master = self._masters.pop(old)
        master.kill()
        self.verify("active master killed")

        self._masters[old] = self._start_master(old)
        active = self._scenario.eventually("the killed master restarts", self._elected)
        self._scenario.check("it is the standby", active != old, active)


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        # The standby waits this long whenever the active master exits. Spark requests 60 seconds.
        member.configure({"maxSessionTimeout": 15_000})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.verify("before the migration")
    ensemble.migrate(cluster.verify)
    ensemble.kill_leader(cluster.verify)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
