"""Three brokers under load: a migration, a controller failover, and a rollback."""

import json
from pathlib import Path

from harness import Context, Process, Result, Server, call
from harness.driver import Driver, java
from harness.ensemble import CONNECT_STRING, HOSTS, Ensemble, properties
from harness.load import Load
from harness.program import JavaProgram
from harness.scenario import Scenario, logged
from harness.sessions import Sessions

_PROGRAM = JavaProgram("Kafka", Path(__file__).parent)
_BROKERS = {1: "localhost:9091", 2: "localhost:9092", 3: "localhost:9093"}
_BOOTSTRAP = ",".join(_BROKERS.values())
_EPHEMERALS = ("/brokers/ids/", "/controller")
_WHAT = (
    "Three brokers in ZooKeeper mode: [migration](manual/migration.md#kafka), a controller "
    "failover and a rollback, under load"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


class _Cluster:
    """Kafka under load."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        self._classpath = _PROGRAM.classpath(scenario.context)
        self._brokers = {broker: self._start(broker) for broker in _BROKERS}
        scenario.eventually(
            "the brokers start",
            lambda: all(logged(each, "] started") for each in self._brokers.values()),
        )
        self._sessions = Sessions(ensemble, _EPHEMERALS, len(_BROKERS))
        self._driver = driver = Driver(scenario, java(self._classpath, "KafkaDriver", _BOOTSTRAP))
        driver.ask("create load")
        self.load = Load(
            scenario, lambda key: driver.ask(f"write {key}"), lambda: driver.ask("read")
        )
        self._topics = 0

    def _start(self, broker: int) -> Process:
        directory = self._scenario.directory
        settings = {
            "broker.id": broker,
            "listeners": f"PLAINTEXT://{_BROKERS[broker]}",
            "log.dirs": directory / f"broker-{broker}",
            "log.cleaner.enable": "false",
            "zookeeper.connect": CONNECT_STRING,
        }
        config = self._scenario.write(f"broker-{broker}.properties", properties(settings))
        command = java(self._classpath, "kafka.Kafka", config)
        return self._scenario.own(Process(command, directory / f"broker-{broker}.log"))

    def _controller(self) -> int:
        shell = self._scenario.context.programs / "quorate-cli"
        return int(
            json.loads(call([shell, "--server", HOSTS[0], "get", "/controller"]))["brokerid"]
        )

    def _fully_replicated(self) -> bool:
        """Whether `kafka-topics.sh` lists no under-replicated partition."""
        main = "org.apache.kafka.tools.TopicCommand"
        arguments = [
            "--bootstrap-server",
            _BOOTSTRAP,
            "--describe",
            "--under-replicated-partitions",
        ]
        return "Partition: " not in call(java(self._classpath, main, *arguments))

    def _await_replicas(self, what: str, topic: str, count: int) -> None:
        self._scenario.eventually(
            what, lambda: set(self._driver.ask(f"replicas {topic}")) == {str(count)}
        )

    def verify(self, when: str) -> None:
        """Checks the sessions, the controller's watches, the replicas and the records."""
        self._sessions.verify(when)
        self._topics += 1
        topic = f"topic-{self._topics}"
        self._driver.ask(f"create {topic}")
        self._await_replicas(f"{when}: the controller sets up a new topic", topic, 3)
        self._scenario.eventually(f"{when}: nothing is under-replicated", self._fully_replicated, 3)
        self.load.verify(when)

    def fail_over(self) -> None:
        """Kills the controller, checks that another broker takes over, and restarts it."""
        when = "controller killed"
        old = self._controller()
        self._brokers[old].kill()
        self._sessions.expire("/controller")
        self._await_replicas(f"{when}: it leaves the in-sync replicas", "load", 2)
        new = self._controller()
        self._scenario.check(f"{when}: another broker is the controller", new != old, new)
        self._sessions.accept_new_roles(when)
        self.load.verify(when)

        self._brokers[old] = self._start(old)
        self._await_replicas("the restarted broker catches up", "load", 3)
        self._sessions = Sessions(self._ensemble, _EPHEMERALS, len(_BROKERS))


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario, "zookeeper.properties")
    for member in ensemble.members:
        member.configure({"maxClientCnxns": 0})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.load.verify("before the migration")
    ensemble.migrate(cluster.verify)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
    cluster.load.verify_no_errors()
