"""Two brokers and a bookie under load: a migration, an election, a failover, and a rollback."""

from pathlib import Path

from harness import Context, Process, Result, Server, call
from harness.driver import Driver, java
from harness.ensemble import CONNECT_STRING, Ensemble, Settings, properties
from harness.load import Load
from harness.process import Command
from harness.program import JavaProgram
from harness.scenario import Scenario, logged
from harness.sessions import Sessions

_PROGRAM = JavaProgram("Pulsar", Path(__file__).parent)
_HOST = "127.0.0.1"
_BROKERS = {f"{_HOST}:8081": 6651, f"{_HOST}:8082": 6652}
"""The port of the binary protocol for each HTTP address. That address is also the broker's ID."""
_SERVICE_URL = "pulsar://" + ",".join(f"{_HOST}:{port}" for port in _BROKERS.values())
_CLUSTER = "load"
_STORE = f"zk:{CONNECT_STRING}"
_LEADER = "/loadbalance/leader"
_EPHEMERALS = ("/ledgers/available/", "/loadbalance/brokers/", _LEADER)
_OPENED = ("java.io", "java.lang", "java.nio", "java.util.zip", "jdk.internal.misc", "sun.nio.ch")
_WHAT = (
    "Two brokers and a bookie: migration, an election, a broker failover and a rollback, under load"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


class _Cluster:
    """Pulsar under load."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        first = min(_BROKERS)
        setup = [
            f"--cluster={_CLUSTER}",
            f"--metadata-store={_STORE}",
            f"--configuration-metadata-store={_STORE}",
            f"--broker-service-url={_SERVICE_URL}",
            f"--web-service-url=http://{first}",
        ]
        call(self._java("org.apache.pulsar.PulsarClusterMetadataSetup", *setup))
        self._bookie = self._start_bookie()
        self._brokers = {broker: self._start_broker(broker) for broker in _BROKERS}
        self._await_servers("the bookie and the brokers start")
        self._driver = driver = Driver(scenario, self._java("PulsarDriver", _SERVICE_URL))
        driver.ask(f"create {first}")
        self.load = Load(
            scenario, lambda key: driver.ask(f"write {key}"), lambda: driver.ask("read")
        )
        self._limit = 100

    def _java(self, *arguments: str | Path) -> Command:
        options = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in _OPENED]
        classpath = _PROGRAM.classpath(self._scenario.context)
        return java(classpath, "-Dotel.sdk.disabled=true", *options, *arguments)

    def _start(self, name: str, settings: Settings, *arguments: str) -> Process:
        """The path of the file with the settings follows the arguments."""
        directory = self._scenario.directory
        config = self._scenario.write(f"{name}.conf", properties(settings))
        command = self._java(*arguments, config)
        return self._scenario.own(Process(command, directory / f"{name}.log", cwd=directory))

    def _start_bookie(self) -> Process:
        directory = self._scenario.directory / "bookie"
        settings = {
            "metadataServiceUri": f"zk+null://{CONNECT_STRING.replace(',', ';')}/ledgers",
            "zkTimeout": 30_000,
            "advertisedAddress": _HOST,
            "listeningInterface": "lo",
            "allowLoopback": "true",
            "journalDirectories": directory / "journal",
            "journalSyncData": "false",
            "ledgerDirectories": directory / "ledgers",
            "diskUsageWarnThreshold": 0.99,
            "diskUsageThreshold": 0.999,
        }
        return self._start("bookie", settings, "org.apache.bookkeeper.server.Main", "--conf")

    def _start_broker(self, broker: str) -> Process:
        port = broker.partition(":")[2]
        settings = {
            "clusterName": _CLUSTER,
            "metadataStoreUrl": _STORE,
            "bindAddress": _HOST,
            "advertisedAddress": _HOST,
            "brokerServicePort": _BROKERS[broker],
            "webServicePort": port,
            "managedLedgerDefaultEnsembleSize": 1,
            "managedLedgerDefaultWriteQuorum": 1,
            "managedLedgerDefaultAckQuorum": 1,
            # Messages cause writes to ZooKeeper mainly when a ledger is full.
            "managedLedgerMaxEntriesPerLedger": 5,
            "managedLedgerMinLedgerRolloverTimeMinutes": 0,
            "loadBalancerSheddingEnabled": "false",
            # On a busy machine, both brokers would count as overloaded and get random partitions.
            "loadBalancerBrokerOverloadedThresholdPercentage": 1000,
            # The loopback interface reports no speed.
            "loadBalancerOverrideBrokerNicSpeedGbps": 1,
        }
        main = "org.apache.pulsar.PulsarBrokerStarter"
        return self._start(f"broker-{port}", settings, main, "--broker-conf")

    def _await_servers(self, what: str) -> None:
        def started() -> bool:
            return logged(self._bookie, "Started component bookie-server") and all(
                logged(each, "PulsarService started") for each in self._brokers.values()
            )

        self._scenario.eventually(what, started)
        self._sessions = Sessions(self._ensemble, _EPHEMERALS, len(_BROKERS) + 1)

    def verify(self, when: str) -> None:
        """Checks the sessions, the watches of each broker, and the messages."""
        self._sessions.verify(when)
        for writer, reader in zip(_BROKERS, reversed(_BROKERS), strict=True):
            self._change_policy(when, writer, reader)
        self.load.verify(when)

    def _change_policy(self, when: str, writer: str, reader: str) -> None:
        self._limit += 1
        self._driver.ask(f"set-limit {writer} {self._limit}")
        self._scenario.eventually(
            f"{when}: {reader} sees a policy that the other broker has set",
            lambda: self._driver.ask(f"limit {reader}") == [str(self._limit)],
        )

    def fail_over(self) -> None:
        """Kills the leading broker, checks that the other one takes over, and restarts it."""
        when = "leading broker killed"
        (old,) = self._driver.ask(f"leader {min(_BROKERS)}")
        (new,) = set(_BROKERS) - {old}
        owners = set(self._driver.ask(f"owners {old}"))
        self._scenario.check("both brokers own partitions", len(owners) == len(_BROKERS), owners)
        self._brokers[old].kill()
        self._sessions.expire(_LEADER)
        self._scenario.eventually(
            f"{when}: the other broker leads", lambda: self._driver.ask(f"leader {new}") == [new]
        )
        self._sessions.accept_new_roles(when)
        self.load.verify(when)

        # The new process appends to the log, in which the old one has reported its start.
        log = self._brokers[old].log
        log.rename(log.with_suffix(".killed.log"))
        self._brokers[old] = self._start_broker(old)
        self._await_servers("the killed broker restarts")


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        member.configure({})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.verify("before the migration")
    ensemble.migrate(cluster.verify)
    ensemble.kill_leader(cluster.verify)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
    cluster.load.verify_no_errors()
