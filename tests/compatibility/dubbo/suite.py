"""Two providers and a consumer under load: a migration, an election, a failover, and a rollback."""

from collections.abc import Collection
from pathlib import Path

from harness import Context, Process, Result, Server
from harness.driver import Driver, java
from harness.ensemble import CONNECT_STRING, Ensemble
from harness.load import Load
from harness.process import Command
from harness.program import JavaProgram
from harness.scenario import Scenario, logged
from harness.sessions import Sessions

_PROGRAM = JavaProgram("Dubbo", Path(__file__).parent)
_PORTS = ("20881", "20882")
_SPARE_PORT = "20883"
_FIRST_SERVER, _OTHER_SERVERS = CONNECT_STRING.split(",", 1)
_URL = f"zookeeper://{_FIRST_SERVER}?backup={_OTHER_SERVERS}&timeout=30000"
_INTERFACES = "/dubbo/Store/"
_INSTANCES = "/services/provider/"
_WHAT = (
    "Two providers and a consumer, with the registry, the configuration center and the metadata "
    "center: migration, an election, a provider failover and a rollback, under load"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


class _Cluster:
    """Dubbo under load. Each call makes a provider write to the configuration center."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        self._providers = {port: self._start(port) for port in _PORTS}
        scenario.eventually("the providers start", self._started)
        self._driver = driver = Driver(scenario, self._java("consumer", "DubboDriver", _URL))
        self._await_discovery("consumer started")
        self._record_sessions()
        self.load = Load(
            scenario, lambda key: driver.ask(f"write {key}"), lambda: driver.ask("read")
        )

    def _java(self, name: str, *arguments: str) -> Command:
        options = [
            "--add-opens=java.base/java.lang=ALL-UNNAMED",
            "-Ddubbo.metrics.protocol=disabled",
            f"-Duser.home={self._scenario.directory / name}",
        ]
        return java(_PROGRAM.classpath(self._scenario.context), *options, *arguments)

    def _start(self, port: str) -> Process:
        name = f"provider-{port}"
        command = self._java(name, "DubboProvider", _URL, port)
        return self._scenario.own(Process(command, self._scenario.directory / f"{name}.log"))

    def _started(self) -> bool:
        return all(logged(each, "The provider has started") for each in self._providers.values())

    def _record_sessions(self) -> None:
        """A provider has one session for each kind of discovery."""
        self._interfaces = Sessions(self._ensemble, (_INTERFACES,), len(self._providers) + 1)
        self._instances = Sessions(self._ensemble, (_INSTANCES,), len(self._providers))

    def _await_ports(self, what: str, command: str, ports: Collection[str]) -> None:
        self._scenario.eventually(what, lambda: set(self._driver.ask(command)) == set(ports))

    def _await_discovery(self, when: str) -> None:
        ports = list(self._providers)
        for kind in ("interface", "application"):
            what = f"{when}: discovery by {kind} lists {' and '.join(ports)}"
            self._await_ports(what, f"listed {kind}", ports)
            self._await_ports(f"{when}: calls reach each of them", f"responding {kind}", ports)

    def verify(self, when: str) -> None:
        """Checks the sessions, the lists of providers, the watch on a rule, and the entries."""
        self._interfaces.verify(when)
        self._instances.verify_in_any_role(when)
        self._await_discovery(when)
        only = min(self._providers)
        self._driver.ask(f"route {only}")
        self._await_ports(f"{when}: a rule routes to {only}", "responding interface", [only])
        self._driver.ask("route *")
        self._await_ports(f"{when}: a rule routes to all", "responding interface", self._providers)
        self.load.verify(when)

    def fail_over(self) -> None:
        """Kills a provider, checks that the consumer drops it, and starts one on another port."""
        when = "provider killed"
        old = self._providers.pop(min(self._providers))
        ephemerals = self._ensemble.ephemerals()
        owned = [path for path, session in ephemerals.items() if logged(old, session)]
        old.kill()
        for prefix, sessions in ((_INTERFACES, self._interfaces), (_INSTANCES, self._instances)):
            sessions.expire(next(path for path in owned if path.startswith(prefix)))
            sessions.accept_new_roles(when)
        self._await_discovery(when)
        self.load.verify(when)

        self._providers[_SPARE_PORT] = self._start(_SPARE_PORT)
        self._scenario.eventually("a new provider starts", self._started)
        self._await_discovery("provider replaced")
        self._record_sessions()


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        # Shortens the failover. Dubbo requests 60 seconds.
        member.configure({"maxSessionTimeout": 20_000})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.verify("before the migration")
    ensemble.migrate(cluster.verify)
    ensemble.kill_leader(cluster.verify)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
    cluster.load.verify_no_errors()
