"""Two SolrCloud nodes under load: a migration, the status page, a failover, and a rollback."""

import io
import json
import zipfile
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from harness import Context, HarnessError, Process, Result, Server
from harness.driver import java
from harness.ensemble import CONNECT_STRING, HOSTS, Ensemble
from harness.load import Load
from harness.program import JavaProgram
from harness.scenario import PATIENCE, Scenario, logged
from harness.sessions import Sessions

_HERE = Path(__file__).parent
_PROGRAM = JavaProgram("Solr", _HERE)
_PORTS = (8983, 8984)
_WHAT = (
    "Two SolrCloud nodes: [migration](manual/migration.md#solr), a shard leader failover and a "
    "rollback, under load; the ZK Status page with healthy, stopped and isolated servers"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


def _configset() -> bytes:
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as files:
        for path in (_HERE / "configset").iterdir():
            files.write(path, path.name)
    return archive.getvalue()


class _Cluster:
    """Solr under load, with one shard that has a replica on each node."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble, self._scenario = ensemble, ensemble.scenario
        self._nodes = {port: self._start(port) for port in _PORTS}
        self._scenario.eventually("the nodes start", self._all_live, interval=1)
        self._sessions = Sessions(ensemble, ("/live_nodes/",), len(_PORTS))
        self._request("admin/configs?action=UPLOAD&name=load", _configset(), "octet-stream")
        self._collections("CREATE&name=load&collection.configName=load&numShards=1&nrtReplicas=2")
        self.load = Load(self._scenario, self._write, self._read)
        self._aliases = 0

    def _start(self, port: int) -> Process:
        home = self._scenario.write(f"{port}/solr.xml", (_HERE / "solr.xml").read_text()).parent
        options = [
            f"-DzkHost={CONNECT_STRING}",
            f"-DhostPort={port}",
            f"-Dsolr.install.dir={home}",
            "-Dorg.apache.logging.log4j.level=INFO",
        ]
        classpath = _PROGRAM.classpath(self._scenario.context)
        command = java(classpath, *options, "SolrNode", home, str(port))
        return self._scenario.own(Process(command, self._scenario.directory / f"{port}.log"))

    def _request(self, path: str, body: bytes | None = None, kind: str = "json") -> Any:
        """Sends a request to the first running node."""
        url = f"http://127.0.0.1:{min(self._nodes)}/solr/{path}"
        request = Request(url, body, {"Content-Type": f"application/{kind}"})
        try:
            with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE) as response:
                return json.load(response)
        except HTTPError as error:
            raise OSError(f"{url}: {error}: {error.read(1000).decode(errors='replace')}") from error

    def _collections(self, action: str) -> Any:
        return self._request(f"admin/collections?action={action}")

    def _write(self, key: str) -> None:
        self._request("load/update", json.dumps([{"id": key}]).encode())

    def _read(self) -> list[str]:
        self._request("load/update?commit=true", b"[]")
        found = self._request("load/select?q=*:*&fl=id&rows=100000")["response"]["docs"]
        return [document["id"] for document in found]

    def _all_live(self) -> bool:
        for node in self._nodes.values():
            if logged(node, "Could not start Solr"):
                raise HarnessError(f"Solr has failed to start; see {node.log}")
        return len(self._collections("CLUSTERSTATUS")["cluster"]["live_nodes"]) == len(self._nodes)

    def _shard(self) -> Any:
        collections = self._collections("CLUSTERSTATUS")["cluster"]["collections"]
        return collections["load"]["shards"]["shard1"]

    def _shard_leader(self) -> str | None:
        """The name of the node with the leading replica."""
        replicas = self._shard()["replicas"].values()
        return next((each["node_name"] for each in replicas if each.get("leader")), None)

    def await_page(self, when: str, status: str, healthy: int) -> None:
        """Waits until the ZK Status page has this colour, and reports that many healthy servers."""

        def shown() -> bool:
            page = self._request("admin/zookeeper/status")["zkStatus"]
            found = (page["status"], sum(server["ok"] for server in page["details"]))
            if found != (status, healthy) or (status == "green" and "errors" in page):
                raise OSError(f"{found}: {page.get('errors')}")
            return True

        self._scenario.eventually(f"{when}: the status page is {status}", shown, interval=1)

    def verify(self, when: str) -> None:
        """Checks the sessions, the page, the overseer's queue, the replicas and the documents."""
        self._sessions.verify(when)
        self.await_page(when, "green", len(HOSTS))
        self._aliases += 1
        alias = f"alias{self._aliases}"
        self._collections(f"CREATEALIAS&name={alias}&collections=load")
        self._scenario.eventually(
            f"{when}: the overseer creates an alias",
            lambda: alias in self._collections("LISTALIASES")["aliases"],
        )
        self.load.verify(when)

    def fail_over(self) -> None:
        """Kills the node with the shard's leader, and checks that the other one takes over."""
        when = "shard leader killed"
        self._scenario.eventually(
            "both replicas are active", lambda: self._shard()["health"] == "GREEN"
        )
        old = self._scenario.eventually("the shard has a leader", self._shard_leader)
        (port,) = (port for port in self._nodes if f":{port}_" in old)
        self._nodes.pop(port).kill()
        self._sessions.expire(f"/live_nodes/{old}")
        self._scenario.eventually(
            f"{when}: the other replica leads", lambda: self._shard_leader() not in (old, None)
        )
        self._sessions.accept_new_roles(when)
        self.verify(when)


def _degrade(ensemble: Ensemble, cluster: _Cluster) -> None:
    """Checks the page with a stopped follower, and with one that is running but cannot join."""
    server, leader = ensemble.scenario.context.server, ensemble.leader()
    member = next(each for each in ensemble.members if each is not leader)
    member.stop()
    cluster.await_page("a server is stopped", "yellow", 2)

    member.configure({f"server.{n}": f"{host}:2999:3999" for n, host in enumerate(HOSTS, 1)})
    member.start(server)
    ensemble.scenario.eventually("it restarts with wrong ports", lambda: member.ask("ruok"))
    cluster.await_page("a server cannot join", "yellow", 2)

    member.stop()
    member.configure({})
    member.start(server)
    ensemble.verify("ports corrected")
    cluster.verify("ports corrected")


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        member.configure({})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.verify("before the migration")
    ensemble.migrate(cluster.verify)
    _degrade(ensemble, cluster)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
