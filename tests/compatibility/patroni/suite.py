"""Two PostgreSQL servers under load: a migration, an election, a failover, and a rollback."""

import json
import os
import shutil
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from harness import REFERENCE_POM, Context, HarnessError, Process, Result, Server, call, wait_until
from harness.ensemble import CONNECT_STRING, Ensemble
from harness.load import Load
from harness.scenario import PATIENCE, Scenario, require_alive, selected
from harness.sessions import Sessions

_REQUIREMENTS = Path(__file__).parent / "requirements.txt"
_POSTGRESQL = Path("/usr/lib/postgresql/15/bin")
_USER = "postgres"
"""PostgreSQL does not run as root."""
_SCOPE = "load"
_LEADER = f"/service/{_SCOPE}/leader"
_EPHEMERALS = (f"/service/{_SCOPE}/members/", _LEADER)
_WHAT = (
    "Two PostgreSQL 15 servers: migration, an election, a primary failover and a rollback, "
    "under load"
)


def prepare(context: Context) -> None:
    if context.quick:
        return
    if not _POSTGRESQL.joinpath("postgres").exists():
        raise HarnessError(f"{_POSTGRESQL} has no server; install the package postgresql-15")
    context.maven(REFERENCE_POM)
    _patroni(context)


def run(context: Context) -> list[Result]:
    version = _REQUIREMENTS.read_text().splitlines()[0].partition("==")[2]
    row = ("Patroni", version, _WHAT)
    parts = [] if context.quick else selected(context, ["migration"])
    return [Scenario(context, name).run(_migration, row=row) for name in parts]


def _patroni(context: Context) -> Path:
    # The runner's own interpreter may be in a home directory that `_USER` cannot read.
    python = "/usr/bin/python3"

    def install(directory: Path) -> None:
        call([python, "-m", "venv", directory])
        call([directory / "bin/pip", "install", "--quiet", "--requirement", _REQUIREMENTS])

    inputs: list[Path | str] = [_REQUIREMENTS, call([python, "--version"])]
    return context.cached("patroni-venv", inputs, install) / "bin/patroni"


def _sql(statement: str, *nodes: _Node) -> list[str]:
    """The words of the result. Of several nodes, the client selects the primary."""
    servers = ",".join(node.address for node in nodes)
    role = "primary" if len(nodes) > 1 else "any"
    url = f"postgresql://{_USER}@{servers}/postgres?target_session_attrs={role}"
    try:
        return call([_POSTGRESQL / "psql", "-XAt", "--command", statement, url]).split()
    except HarnessError as error:
        raise OSError(error) from error


class _Node:
    """Patroni with its default timeouts, and the PostgreSQL server that it controls."""

    def __init__(self, scenario: Scenario, number: int) -> None:
        self.name = f"node-{number}"
        self.address = f"127.0.0.1:{5430 + number}"
        self._api = f"127.0.0.1:{8000 + number}"
        self._scenario = scenario
        self._home = scenario.directory / self.name
        self._config = scenario.write(f"{self.name}/patroni.yml", json.dumps(self._settings()))
        shutil.chown(self._home, _USER)
        self.start()
        scenario.cleanup.callback(self.kill)

    def _settings(self) -> dict[str, object]:
        shared = {
            # Otherwise, a failover may lose acknowledged writes with any ensemble.
            "synchronous_mode": True,
            "postgresql": {"use_pg_rewind": True},
        }
        return {
            "scope": _SCOPE,
            "name": self.name,
            "zookeeper": {"hosts": CONNECT_STRING.split(",")},
            "restapi": {"listen": self._api, "connect_address": self._api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": shared, "initdb": ["data-checksums", "no-sync", "no-locale"]},
            "postgresql": {
                "listen": self.address,
                "connect_address": self.address,
                "bin_dir": str(_POSTGRESQL),
                "data_dir": str(self._home / "data"),
                "authentication": {
                    "superuser": {"username": _USER},
                    "replication": {"username": "replicator"},
                },
                "pg_hba": [
                    f"host {each} all 127.0.0.1/32 trust" for each in ("all", "replication")
                ],
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"fsync": "off", "unix_socket_directories": ""},
            },
        }

    def start(self) -> None:
        """Starts Patroni, which starts PostgreSQL."""
        user = ["setpriv", f"--reuid={_USER}", f"--regid={_USER}", "--clear-groups"]
        self._process = Process(
            [*user, _patroni(self._scenario.context), self._config],
            self._scenario.directory / f"{self.name}.log",
            env={"HOME": str(self._home)},
            cwd=self._home,
        )

    def kill(self) -> None:
        """Ends both programs without a handover."""
        self._process.kill()
        # PostgreSQL has a process group of its own. SIGKILL would leak its shared memory.
        pid_file = self._home / "data" / "postmaster.pid"
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(pid_file.read_text().splitlines()[0]), signal.SIGQUIT)
            wait_until("PostgreSQL exits", lambda: not pid_file.exists())

    def request(self, path: str, patch: object = None) -> Any:
        """Calls Patroni's REST API."""
        require_alive(self._process)
        method, body = ("PATCH", json.dumps(patch).encode()) if patch else ("GET", None)
        request = Request(f"http://{self._api}/{path}", body, method=method)
        with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE) as response:
            return json.load(response)

    def term(self) -> tuple[object, ...]:
        """The role, and values that a restart or a promotion of PostgreSQL changes."""
        status = self.request("patroni")
        return tuple(status.get(key) for key in ("role", "timeline", "postmaster_start_time"))


class _Cluster:
    """A primary and a synchronous standby under load."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        self._primary = _Node(scenario, 1)
        # This path responds with an error unless the node is the primary.
        scenario.eventually("the primary starts", lambda: self._primary.request("primary"))
        self._standby = _Node(scenario, 2)
        self._nodes = nodes = (self._primary, self._standby)
        self._await_standby("at the start")
        self._sessions = Sessions(ensemble, _EPHEMERALS, len(nodes))
        self._term = self._primary.term()
        _sql("create table load (key text)", *nodes)
        self.load = Load(
            scenario,
            lambda key: _sql(f"insert into load values ('{key}')", *nodes),
            lambda: _sql("select key from load", *nodes),
        )
        self._megabytes = 10

    def _await_standby(self, when: str) -> None:
        self._scenario.eventually(
            f"{when}: the standby is synchronous", lambda: self._standby.request("synchronous")
        )

    def verify(self, when: str) -> None:
        """Checks the sessions, the shared configuration, the roles and the rows."""
        self._sessions.verify(when)
        self._megabytes += 1
        size = f"{self._megabytes}MB"
        self._standby.request("config", {"postgresql": {"parameters": {"work_mem": size}}})
        self._scenario.eventually(
            f"{when}: both nodes apply a new setting",
            lambda: all(_sql("show work_mem", node) == [size] for node in self._nodes),
        )
        self._await_standby(when)
        self.load.verify(when)
        term = self._primary.term()
        self._scenario.check(f"{when}: the primary was not demoted", term == self._term, term)

    def fail_over(self) -> None:
        """Kills the primary, checks that the standby takes over, and restarts it as the standby."""
        when = "primary killed"
        self._primary.kill()
        self._primary, self._standby = self._standby, self._primary
        self._sessions.expire(_LEADER)
        self._scenario.eventually(
            f"{when}: the standby is promoted", lambda: self._primary.request("primary")
        )
        self._sessions.accept_new_roles(when)
        self.load.verify(when)
        # Writes fail while there is no primary.
        self.load.errors.clear()
        self._term = self._primary.term()

        self._standby.start()
        self._await_standby("old primary restarted")
        self._sessions = Sessions(self._ensemble, _EPHEMERALS, len(self._nodes))


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        member.configure({})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.load.verify("before the migration")
    ensemble.migrate(cluster.verify)
    ensemble.kill_leader(cluster.verify)
    cluster.load.verify_no_errors()
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
    cluster.load.verify_no_errors()
