"""The scenarios: a Kerberized migration, failovers, and an ensemble that HBase manages."""

import re
from xml.etree import ElementTree

from harness import REFERENCE_POM, ROOT, Context, Result, Server
from harness.driver import java, pinned_version
from harness.ensemble import Ensemble, properties
from harness.kdc import REALM, Kdc
from harness.scenario import Scenario, selected

from .cluster import POM, Cluster, classpath, site
from .prober import Prober

_MANUAL = ROOT / "docs/manual/migration-hbase.md"
_MANUAL_DATA_DIR = "/var/lib/hbase/zookeeper"

_KERBERIZED_ENSEMBLE = {
    "authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
    "kerberos.removeHostFromPrincipal": "true",
    "kerberos.removeRealmFromPrincipal": "true",
    "quorum.auth.enableSasl": "true",
    "quorum.auth.learnerRequireSasl": "true",
    "quorum.auth.serverRequireSasl": "true",
    "quorum.auth.kerberos.servicePrincipal": "zookeeper/_HOST",
}
_HBASE_ACLS = ["sasl:hbase:31", "sasl:hbase:31,world:anyone:1"]


def prepare(context: Context) -> None:
    context.maven(REFERENCE_POM)
    classpath(context)


def run(context: Context) -> list[Result]:
    parts = ["migration"] if context.quick else list(_SCENARIOS)
    results = []
    for name in selected(context, parts):
        body, what = _SCENARIOS[name]
        results.append(Scenario(context, name).run(body, row=("HBase", pinned_version(POM), what)))
    return results


def _migration(scenario: Scenario) -> None:
    kdc = Kdc(scenario)
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        sections = ("Server", "QuorumServer", "QuorumLearner")
        options = kdc.java_options(f"zookeeper/{member.host}", *sections)
        member.configure(_KERBERIZED_ENSEMBLE, options)
    ensemble.start(Server.APACHE)
    redundant = not scenario.context.quick
    cluster = _kerberized_cluster(ensemble, kdc, redundant)
    prober = Prober(scenario)

    def verify(when: str) -> None:
        cluster.verify(when)
        prober.verify(when)
        acls = cluster.driver.ask("acls")
        scenario.check(f"{when}: only `sasl:hbase` may write any znode", acls == _HBASE_ACLS, acls)

    verify("before the migration")
    ensemble.migrate(verify)
    if redundant:
        # The session and the backup's watch date from before the migration.
        cluster.kill_master()
    ensemble.roll_back(verify)
    cluster.load.verify_no_errors()


def _kerberized_cluster(ensemble: Ensemble, kdc: Kdc, redundant: bool) -> Cluster:
    """HBase protects its znodes only if it requires Kerberos of its own clients too."""
    principal = "hbase/localhost"
    settings: dict[str, object] = {
        "hbase.security.authentication": "kerberos",
        "hadoop.security.authentication": "kerberos",
        "ipc.client.fallback-to-simple-auth-allowed": "true",
        "zookeeper.session.timeout": 30_000 if redundant else 60_000,
        "hbase.client.keytab.principal": f"{principal}@{REALM}",
        "hbase.client.keytab.file": kdc.keytab(principal),
    }
    for role in ("master", "regionserver"):
        settings[f"hbase.{role}.kerberos.principal"] = f"{principal}@{REALM}"
        settings[f"hbase.{role}.keytab.file"] = kdc.keytab(principal)
    options = kdc.java_options(principal, "Client")
    return Cluster(ensemble, settings, redundant=redundant, java_options=options)


def _failover(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        member.configure({})
    ensemble.start(scenario.context.server)
    cluster = Cluster(ensemble, {"zookeeper.session.timeout": 30_000}, redundant=True)
    cluster.verify("at the start")

    # First, because the other failovers then depend on watches from before the election.
    ensemble.kill_leader(cluster.verify)
    cluster.kill_master()
    cluster.kill_region_server()
    cluster.load.verify_no_errors()


def _managed(scenario: Scenario) -> None:
    """Takes the `hbase-site.xml` and the equivalent `zoo.cfg` from the manual."""
    ensemble = Ensemble(scenario)
    entries = ElementTree.fromstring(_manual_block("xml"))
    settings = {entry.findtext("name", ""): entry.findtext("value", "") for entry in entries}
    for member in ensemble.members:
        required = member.required_settings
        own = {f"hbase.zookeeper.property.{key}": value for key, value in required.items()}
        for path, text in [
            (member.directory / "hbase-site.xml", site({**settings, **own})),
            (member.config, _manual_block("properties") + properties(required)),
        ]:
            path.write_text(text.replace(_MANUAL_DATA_DIR, str(member.data)))
        main = "org.apache.hadoop.hbase.zookeeper.HQuorumPeer"
        # HQuorumPeer derives its ID from the host name.
        named = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', member.host]
        peer = java([member.directory, *classpath(scenario.context)], main)
        member.apache_command = [*named, *peer]
    ensemble.start(Server.APACHE)

    cluster = Cluster(ensemble, {}, redundant=False)
    timeouts = set(cluster.sessions.timeouts.values())
    scenario.check("the sessions have HBase's default timeout", timeouts == {90_000}, timeouts)
    ensemble.migrate(cluster.verify)
    ensemble.roll_back(cluster.verify)
    cluster.load.verify_no_errors()


def _manual_block(language: str) -> str:
    """The block in this language from the manual's section on a managed ensemble."""
    section = _MANUAL.read_text().partition("## An ensemble that HBase manages")[2]
    (block,) = re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    return str(block)


_SCENARIOS = {
    "migration": (
        _migration,
        "Kerberos and `sasl` ACLs: [migration](manual/migration-hbase.md) under load, a master "
        "failover and a rollback, while an anonymous client tries to write",
    ),
    "failover": (
        _failover,
        "Two masters and two region servers on HDFS: the ensemble's leader, the active master and "
        "a region server are killed under load",
    ),
    "managed": (
        _managed,
        "Migration and rollback of an ensemble that HBase manages, under load",
    ),
}
