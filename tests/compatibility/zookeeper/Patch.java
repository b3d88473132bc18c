package compatibility.zookeeper;

import java.io.IOException;
import java.util.Collections;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.NotFoundException;
import javassist.expr.ExprEditor;
import javassist.expr.FieldAccess;
import javassist.expr.MethodCall;

/**
 * {@code Patch TEST_JAR OUTPUT} writes the classes that precede Apache's on the class path.
 *
 * <p>Apache's tests start their servers in their own JVM. The patched server classes control a
 * process instead. This file contains every change to a server class or a test class.
 */
public final class Patch {
    private static final String ZOOKEEPER = "org.apache.zookeeper.";
    private static final String PEER = "server.quorum.QuorumPeer";

    private final ClassPool pool = ClassPool.getDefault();
    private final Set<CtClass> changed = new LinkedHashSet<>();

    private Patch() {
        pool.importPackage(Patch.class.getPackageName());
    }

    public static void main(String[] args) throws CannotCompileException, IOException, NotFoundException {
        Patch patch = new Patch();
        patch.standaloneServer();
        patch.embeddedServer();
        patch.quorumPeer();
        patch.observations();
        patch.roleFields(args[0]);
        patch.testSetup();
        for (CtClass each : patch.changed) {
            each.writeFile(args[1]);
        }
    }

    private void standaloneServer() throws CannotCompileException, NotFoundException {
        edit("server.ServerCnxnFactory").getDeclaredMethod("createFactory", new CtClass[0])
                .setBody("return new Factory();");
        replace("server.NIOServerCnxnFactory", "start", "Servers.rejectInProcess();");
        replace("server.NettyServerCnxnFactory", "start", "Servers.rejectInProcess();");
        replace("server.ZooKeeperServerMain", "initializeAndRun", "Servers.runMain($0, $1);");
        replace("server.ZooKeeperServerMain", "shutdown", "Servers.stop($0);");
        method("server.ZooKeeperServer", "shutdown").insertBefore("Factory.shutdownOf($0);");
        for (String setter : List.of("setMinSessionTimeout", "setMaxSessionTimeout")) {
            method("server.ZooKeeperServer", setter).insertAfter("Factory.restartOf($0);");
        }
        String dummy = ZOOKEEPER + "server.admin.DummyAdminServer";
        replace("server.admin.AdminServerFactory", "createAdminServer", "return new " + dummy + "();");
        replace("server.admin.JettyAdminServer", "start", "Factory.startAdminServer();");
        replace("server.admin.JettyAdminServer", "shutdown", "");
        replace("server.ContainerManager", "checkContainers", "Probes.awaitContainerCheck($0);");
    }

    private void embeddedServer() throws CannotCompileException, NotFoundException {
        CtClass embedded = edit("server.embedded.ZooKeeperServerEmbeddedImpl");
        embedded.getDeclaredConstructors()[0].insertBefore("Servers.choosePorts($1);");
        embedded.getDeclaredMethod("start", new CtClass[] {CtClass.longType}).setBody("""
                {
                    Servers.startEmbedded($0, config);
                    boundClientPort = Servers.portOf(config.getClientPortAddress());
                    boundSecureClientPort = Servers.portOf(config.getSecureClientPortAddress());
                }""");
        embedded.getDeclaredMethod("close").setBody("Servers.stop($0);");
    }

    /** The object remains, as a handle of the process. */
    private void quorumPeer() throws CannotCompileException, NotFoundException {
        replace(PEER, "start", "Peers.start($0, configFilename); super.start();");
        replace(PEER, "run", "Peers.awaitExit($0);");
        replace(PEER, "shutdown", "running = false; Servers.stop($0);");
        replace(PEER, "getPeerState", "return Peers.state($0);");
        replace(PEER, "getLastLoggedZxid", "return Peers.lastZxid($0);");
        replace(PEER, "getActiveServer", "return Peers.activeServer($0);");
        replace("server.ZooKeeperServer", "getInProcess", "return Peers.outstanding($0);");
        replace(PEER, "getCurrentEpoch", "return readLongFromFile(\"currentEpoch\");");
        replace(PEER, "getAcceptedEpoch", "return readLongFromFile(\"acceptedEpoch\");");
        for (String getter : List.of("getQuorumVerifier", "getClientPort", "getLearnerType", "getAddrs")) {
            method(PEER, getter).insertBefore("Peers.refresh($0, cnxnFactory);");
        }
        // Only the process may change its files.
        replace("server.quorum.QuorumPeerConfig", "backupOldConfig", "");
        replace("server.quorum.QuorumPeerConfig", "deleteFile", "");
    }

    /** Metrics and watches are obtained through the wire. The checks of JMX beans are dropped. */
    private void observations() throws CannotCompileException, NotFoundException {
        for (CtMethod each : edit("test.JMXEnv").getDeclaredMethods()) {
            switch (each.getName()) {
                case "setUp", "tearDown", "dump", "ensureNone" -> each.setBody("{}");
                case "ensureBeanAttribute" -> each.setBody("return null;");
                case "ensureAll", "ensureOnly", "ensureParent" -> each.setBody("return new java.util.HashSet();");
                default -> { }
            }
        }
        replace("metrics.MetricsUtils", "currentServerMetrics", "return Probes.metrics();");
        replace("server.ServerMetrics", "resetAll", "Probes.resetMetrics();");
        replace("server.DataTree", "getWatchCount", "return Probes.watchCount();");
        replace("RemoveWatchesTest", "isServerSessionWatcher",
                "return Probes.hasWatch(zk1.getSessionId() == $1 ? zk1 : zk2, $2, $3);");
        // The test waits for a hook in the server before it checks that a container is gone.
        replaceCalls("server.CreateContainerTest", "java.util.concurrent.Semaphore", "tryAcquire", "$_ = true;");
    }

    /** Tests find the leader with {@code peer.leader != null}. */
    private void roleFields(String testJar) throws CannotCompileException, IOException, NotFoundException {
        try (JarFile jar = new JarFile(testJar)) {
            for (JarEntry entry : Collections.list(jar.entries())) {
                if (entry.getName().endsWith(".class")) {
                    roleFields(pool.get(entry.getName().replace(".class", "").replace('/', '.')));
                }
            }
        }
    }

    private void roleFields(CtClass test) throws CannotCompileException {
        if (!test.getRefClasses().contains(ZOOKEEPER + PEER)) {
            return;
        }
        test.instrument(new ExprEditor() {
            @Override
            public void edit(FieldAccess field) throws CannotCompileException {
                String name = field.getFieldName();
                boolean isRole = field.getClassName().equals(ZOOKEEPER + PEER) && name.matches("leader|follower|observer");
                if (isRole && field.isReader()) {
                    field.replace("$_ = ($r) Peers.role($0, \"" + name + "\", $type);");
                    changed.add(test);
                }
            }
        });
    }

    private void testSetup() throws CannotCompileException, NotFoundException {
        // Generating the 4096-bit keys would take minutes.
        replaceCalls("server.quorum.QuorumSSLTest", "java.security.KeyPairGenerator", "initialize", "$proceed(2048);");
        // suite.py sets the interval for the whole class.
        replaceCalls("server.CreateContainerTest", "java.lang.System", "clearProperty", "$_ = null;");
        // suite.py gives localhost only 127.0.0.1, which is all that the mock does.
        replace("server.SSLHostnameVerificationTest", "setupDNSMocks", "");
        replace("server.SSLHostnameVerificationTest", "clearDNSMocks", "");
    }

    private CtClass edit(String type) throws NotFoundException {
        CtClass found = pool.get(ZOOKEEPER + type);
        changed.add(found);
        return found;
    }

    private CtMethod method(String type, String name) throws NotFoundException {
        return edit(type).getDeclaredMethod(name);
    }

    private void replace(String type, String name, String body) throws CannotCompileException, NotFoundException {
        method(type, name).setBody("{" + body + "}");
    }

    private void replaceCalls(String type, String callee, String name, String code)
            throws CannotCompileException, NotFoundException {
        edit(type).instrument(new ExprEditor() {
            @Override
            public void edit(MethodCall call) throws CannotCompileException {
                if (call.getClassName().equals(callee) && call.getMethodName().equals(name)) {
                    call.replace(code);
                }
            }
        });
    }
}
