package compatibility.zookeeper;

import compatibility.ServerProcess;
import java.io.IOException;
import java.io.Reader;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeer.LearnerType;
import org.apache.zookeeper.server.quorum.QuorumPeer.QuorumServer;
import org.apache.zookeeper.server.quorum.QuorumPeer.ServerState;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;
import org.apache.zookeeper.server.quorum.flexible.QuorumVerifier;
import org.objenesis.ObjenesisHelper;

/**
 * The methods of a patched {@code QuorumPeer}. It starts a process, and answers questions about it
 * from {@code srvr} and from the files that the process writes.
 */
public final class Peers {
    private static final Map<QuorumPeer, String> CONFIG_FILES = new ConcurrentHashMap<>();
    private static final Map<QuorumPeer, String> DYNAMIC_FILES = new ConcurrentHashMap<>();
    private static final Map<ZooKeeperServer, QuorumPeer> BY_SERVER = new ConcurrentHashMap<>();
    /** {@link #refresh} calls methods of the peer that call it in turn. */
    private static final ThreadLocal<Boolean> REFRESHING = ThreadLocal.withInitial(() -> false);

    private Peers() {}

    /** Starts the process. {@code configFile} is null if the test has built the peer itself. */
    public static void start(QuorumPeer peer, String configFile) {
        if (!peer.getView().containsKey(peer.getMyId())) {
            throw new IllegalStateException("My id " + peer.getMyId() + " not in the peer list");
        }
        try {
            String config = configFile != null ? configFile : ServerProcess.writeFile("zoo.cfg", settings(peer));
            appendStaticSettings(peer, config);
            ServerProcess server = Servers.start(peer, peer::getClientPort, config);
            int port = peer.getClientPort();
            CONFIG_FILES.put(peer, config);
            if (port > 0) {
                server.awaitListening(port);
                server.awaitRecovery();
            }
        } catch (IOException e) {
            throw new UncheckedIOException("Unable to run quorum server", e);
        }
    }

    /** Returns the zoo.cfg of a peer, and writes its myid. */
    private static String settings(QuorumPeer peer) throws IOException {
        Path data = peer.getTxnFactory().getSnapDir().toPath().getParent();
        Files.writeString(data.resolve("myid"), String.valueOf(peer.getMyId()));
        List<String> lines = new ArrayList<>(List.of(
                "tickTime=" + peer.getTickTime(),
                "initLimit=" + peer.getInitLimit(),
                "syncLimit=" + peer.getSyncLimit(),
                "dataDir=" + data,
                "dataLogDir=" + peer.getTxnFactory().getDataLogDir().getParent(),
                "maxClientCnxns=0",
                "localSessionsEnabled=" + peer.areLocalSessionsEnabled(),
                "localSessionsUpgradingEnabled=" + peer.isLocalSessionsUpgradingEnabled()));
        if (peer.getView().get(peer.getMyId()).clientAddr == null) {
            lines.add("clientPort=" + peer.getClientPort());
        }
        if (peer.getLearnerType() == LearnerType.OBSERVER) {
            lines.add("peerType=observer");
        }
        peer.getQuorumVerifier().toString().lines().filter(line -> !line.startsWith("version=")).forEach(lines::add);
        return String.join("\n", lines) + "\n";
    }

    /** Tests set these two through static methods, but a process reads them only from the file. */
    private static void appendStaticSettings(QuorumPeer peer, String config) throws IOException {
        Properties present = load(config);
        String missing = "";
        if (peer.isReconfigEnabled() && !present.containsKey("reconfigEnabled")) {
            missing += "\nreconfigEnabled=true\n";
        }
        if (!QuorumPeerConfig.isStandaloneEnabled() && !present.containsKey("standaloneEnabled")) {
            missing += "\nstandaloneEnabled=false\n";
        }
        Files.writeString(Path.of(config), missing, StandardOpenOption.APPEND);
    }

    public static void awaitExit(QuorumPeer peer) {
        Servers.of(peer).ifPresent(ServerProcess::awaitExit);
    }

    private static String srvr(QuorumPeer peer, String key) {
        String response = Servers.of(peer).map(server -> server.ask("srvr")).orElse("");
        Matcher field = Pattern.compile(key + ": (\\S+)").matcher(response);
        return field.find() ? field.group(1) : "";
    }

    public static ServerState state(QuorumPeer peer) {
        return switch (srvr(peer, "Mode")) {
            case "leader" -> ServerState.LEADING;
            case "follower" -> ServerState.FOLLOWING;
            case "observer" -> ServerState.OBSERVING;
            default -> ServerState.LOOKING;
        };
    }

    public static long lastZxid(QuorumPeer peer) {
        return Long.decode(srvr(peer, "Zxid"));
    }

    /** Returns an uninitialized object that supports only {@link #outstanding}. */
    public static ZooKeeperServer activeServer(QuorumPeer peer) {
        ZooKeeperServer server = ObjenesisHelper.newInstance(ZooKeeperServer.class);
        BY_SERVER.put(server, peer);
        return server;
    }

    public static int outstanding(ZooKeeperServer server) {
        return Integer.parseInt(srvr(BY_SERVER.get(server), "Outstanding"));
    }

    /** Returns an uninitialized object if the server is in this mode, and null otherwise. */
    public static Object role(QuorumPeer peer, String mode, Class<?> type) {
        return srvr(Objects.requireNonNull(peer), "Mode").equals(mode) ? ObjenesisHelper.newInstance(type) : null;
    }

    /** Updates the peer from the dynamic configuration file that its process has written last. */
    public static void refresh(QuorumPeer peer, ServerCnxnFactory factory) {
        String config = CONFIG_FILES.get(peer);
        if (config == null || REFRESHING.get() || Servers.of(peer).isEmpty()) {
            return;
        }
        REFRESHING.set(true);
        try {
            String file = load(config).getProperty("dynamicConfigFile");
            String version = file == null ? null : QuorumPeerConfig.getVersionFromFilename(file);
            if (version != null && !file.equals(DYNAMIC_FILES.get(peer))) {
                Properties lines = load(file);
                lines.setProperty("version", version);
                adopt(peer, factory, QuorumPeerConfig.parseDynamicConfig(lines, 3, false, false, null));
                DYNAMIC_FILES.put(peer, file);
            }
        } catch (IOException | QuorumPeerConfig.ConfigException e) {
            // Tests delete the files of running servers.
            System.out.println("cannot read the members in " + config + ": " + e);
        } finally {
            REFRESHING.set(false);
        }
    }

    private static void adopt(QuorumPeer peer, ServerCnxnFactory factory, QuorumVerifier members) {
        peer.setQuorumVerifier(members, false);
        QuorumServer self = members.getAllMembers().get(peer.getMyId());
        if (self != null) {
            peer.setLearnerType(self.type);
            if (factory != null && self.clientAddr != null) {
                factory.reconfigure(self.clientAddr);
            }
        }
    }

    private static Properties load(String file) throws IOException {
        try (Reader reader = Files.newBufferedReader(Path.of(file))) {
            Properties properties = new Properties();
            properties.load(reader);
            return properties;
        }
    }
}
