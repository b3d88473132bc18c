"""Apache ZooKeeper's own JUnit tests, from the published test jar. `Patch.java` adapts them."""

import zipfile
from pathlib import Path

from harness import CHEAP_JVM, Context, Result, call, junit
from harness.exclusions import Exclusions

HERE = Path(__file__).parent
VERSION = "3.10.0"
QUICK = (
    "test.StatTest",
    "test.MultiOperationTest",
    "test.AsyncOpsTest",
    "test.CheckTest",
    "test.CreateTest",
)
SLOW = (
    "server.quorum.QuorumSSLTest",
    "test.ReconfigTest",
    "test.WatcherTest",
    "server.quorum.QuorumPeerMainTest",
)
# These tests bind a client port to `localhost`, and connect to 127.0.0.1.
PREFER_IPV4 = (
    "server.quorum.ReconfigBackupTest",
    "server.quorum.ReconfigFailureCasesTest",
    "server.quorum.ReconfigLegacyTest",
    "server.quorum.ReconfigRecoveryTest",
    "server.quorum.ReconfigRollingRestartCompatibilityTest",
    "server.quorum.StandaloneDisabledTest",
    "test.ReconfigTest",
)
CLASS_OPTIONS = {
    # Like the DNS mock that Patch.java removes, this gives `localhost` only 127.0.0.1.
    "server.SSLHostnameVerificationTest": ["-Djava.net.preferIPv4Stack=true"],
    # Key generation is the one case in which the optimizing compiler pays.
    "server.quorum.QuorumSSLTest": ["-XX:TieredStopAtLevel=4"],
    # These tests set the values in the server's objects or static fields.
    "server.CreateContainerTest": ["-Dznode.container.checkIntervalMs=100"],
    "server.CreateTTLTest": ["-Dznode.container.checkIntervalMs=2000"],
    "test.BufferSizeTest": ["-Djute.maxbuffer=100"],
    "test.SaslSuperUserTest": ["-Dzookeeper.superUser.1=other_super"],
}
# Apache's build sets this digest of super:test.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="


def prepare(context: Context) -> None:
    context.maven(HERE / "pom.xml")


def run(context: Context) -> list[Result]:
    jars = context.maven(HERE / "pom.xml")
    adapter = context.javac([*junit.SOURCES, *sorted(HERE.glob("*.java"))], jars)
    (tests,) = (jar for jar in jars if jar.name == f"zookeeper-{VERSION}-tests.jar")

    def patch(output: Path) -> None:
        java = ["java", *CHEAP_JVM, "-cp", context.classpath([adapter, *jars])]
        call([*java, "compatibility.zookeeper.Patch", tests, output])

    options = [
        f"-Dlogback.configurationFile={HERE / 'logback.xml'}",
        f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
        # Some tests block without responding to the interrupt of a timeout.
        "-Djunit.jupiter.execution.timeout.thread.mode.default=SEPARATE_THREAD",
    ]
    if not context.quick:
        options.append(f"-Dtest.data.dir={context.cached('zookeeper-data', [], _make_key_stores)}")
    # Attaching Mockito's agent at run time is unreliable on a busy machine.
    (mockito,) = (jar for jar in jars if jar.name.startswith("mockito-core-"))
    class_options = {name: [*each] for name, each in CLASS_OPTIONS.items()}
    for name in _mocking_classes(tests):
        class_options.setdefault(name, []).append(f"-javaagent:{mockito}")
    suite = junit.JUnitSuite(
        program="Apache ZooKeeper",
        version=VERSION,
        what="its own tests",
        package="org.apache.zookeeper",
        class_pattern=r"\w+Test",
        jars=jars,
        adapter=[context.cached("zookeeper-patched", [adapter.name], patch), adapter],
        exclusions=Exclusions(HERE / "excluded.txt"),
        quick=QUICK,
        slow=SLOW,
        options=options,
        class_options=class_options,
        other_hostname=["test.ClientSSLTest"],
        prefer_ipv4=PREFER_IPV4,
    )
    return [suite.run(context)]


def _mocking_classes(jar: Path) -> set[str]:
    """Returns the top-level classes that refer to Mockito, relative to the suite's package."""
    with zipfile.ZipFile(jar) as archive:
        entries = [entry for entry in archive.namelist() if b"org/mockito/" in archive.read(entry)]
    names = (
        entry.removeprefix("org/apache/zookeeper/").removesuffix(".class") for entry in entries
    )
    return {name.partition("$")[0].replace("/", ".") for name in names}


def _make_key_stores(data: Path) -> None:
    """Creates the stores that the tests expect, because the jar has no resources."""
    ssl = data / "ssl"
    ssl.mkdir()

    def keytool(arguments: str) -> None:
        store = "-alias test -storepass testpass -storetype JKS"
        call(["keytool", *arguments.split(), *store.split()], cwd=ssl)

    keytool(
        "-genkeypair -keystore testKeyStore.jks -keyalg RSA -validity 3650 -keypass testpass"
        " -dname CN=localhost,OU=ZooKeeper,O=Apache,L=Unknown,ST=Unknown,C=Unknown"
        " -ext SAN=DNS:localhost,IP:127.0.0.1"
    )
    keytool("-exportcert -keystore testKeyStore.jks -file test.cer")
    keytool("-importcert -keystore testTrustStore.jks -file test.cer -noprompt")
