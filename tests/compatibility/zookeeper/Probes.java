package compatibility.zookeeper;

import compatibility.ServerProcess;
import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.zookeeper.TestableZooKeeper;
import org.apache.zookeeper.Watcher.WatcherType;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.proto.CheckWatchesRequest;
import org.apache.zookeeper.proto.RequestHeader;
import org.apache.zookeeper.server.DataNode;

/** Obtains through the wire what tests would read from the server's objects. */
public final class Probes {
    private static final int CONTAINER_CHECK_MARGIN_MS = 700;

    /** The counts and sums of each server's summaries at the last reset. */
    private static final Map<ServerProcess, Map<String, String>> AT_RESET = new ConcurrentHashMap<>();

    private Probes() {}

    /** A process cannot reset its metrics, so later readings subtract the current ones. */
    public static void resetMetrics() {
        for (ServerProcess server : ServerProcess.running()) {
            Map<String, String> metrics = mntr(server);
            metrics.keySet().removeIf(name -> !name.matches("(cnt|sum)_.*"));
            AT_RESET.put(server, metrics);
        }
    }

    /** Returns {@code mntr} of all servers combined, because servers in one JVM share metrics. */
    public static Map<String, Object> metrics() {
        Map<String, Object> all = new HashMap<>();
        for (ServerProcess server : ServerProcess.running()) {
            Map<String, String> atReset = AT_RESET.getOrDefault(server, Map.of());
            mntr(server).forEach((name, value) -> {
                if (value.matches("-?\\d+")) {
                    long sinceReset = Long.parseLong(value) - Long.parseLong(atReset.getOrDefault(name, "0"));
                    all.merge(name, sinceReset, (a, b) -> ((Number) a).longValue() + (Long) b);
                } else if (value.matches("-?\\d+\\.\\d+")) {
                    all.merge(name, Double.valueOf(value), (a, b) -> Math.max(((Number) a).doubleValue(), (Double) b));
                }
            });
        }
        return all;
    }

    private static Map<String, String> mntr(ServerProcess server) {
        Map<String, String> metrics = new HashMap<>();
        for (String line : server.ask("mntr").split("\n")) {
            String[] fields = line.replaceFirst("^zk_", "").split("\t");
            if (fields.length == 2) {
                metrics.put(fields[0], fields[1]);
            }
        }
        return metrics;
    }

    public static int watchCount() {
        return ((Number) metrics().get("watch_count")).intValue();
    }

    /** Returns whether the server has this watch of the client. */
    public static boolean hasWatch(ZooKeeper client, String path, WatcherType type) throws InterruptedException {
        RequestHeader header = new RequestHeader(0, ZooDefs.OpCode.checkWatches);
        CheckWatchesRequest request = new CheckWatchesRequest(path, type.getIntValue());
        return ((TestableZooKeeper) client).submitRequest(header, request, null, null).getErr() == 0;
    }

    /**
     * Replaces {@code ContainerManager.checkContainers}: waits for the server's own periodic check,
     * unless the test has stopped the manager's clock at 0.
     */
    public static void awaitContainerCheck(Object manager) throws InterruptedException {
        if (!isClockStopped(manager)) {
            Thread.sleep(Integer.getInteger("znode.container.checkIntervalMs", 0) + CONTAINER_CHECK_MARGIN_MS);
        }
    }

    private static boolean isClockStopped(Object manager) {
        try {
            Method elapsed = manager.getClass().getDeclaredMethod("getElapsed", DataNode.class);
            elapsed.setAccessible(true);
            return (long) elapsed.invoke(manager, (Object) null) == 0;
        } catch (ReflectiveOperationException e) {
            // The test has not overridden the clock.
            return false;
        }
    }
}
