import java.io.IOException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Stream;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.rpc.cluster.ClusterInvoker;

/** The consumer, controlled by `suite.py`. Its argument is the ensemble's URL. */
public final class DubboDriver {
    private static final int CALL_TIMEOUT_MILLIS = 60_000;
    private static final int SAMPLE_CALLS = 8;
    private static final String RULE = """
            configVersion: v3.0
            scope: service
            key: '%s'
            enabled: true
            force: true
            conditions: ['=> port = %s']
            """;

    private final Map<String, ReferenceConfig<Store>> references = Map.of(
            Store.BY_INTERFACE, reference(Store.BY_INTERFACE, "FORCE_INTERFACE"),
            Store.BY_APPLICATION, reference(Store.BY_APPLICATION, "FORCE_APPLICATION"));
    private final List<String> keys = new ArrayList<>();

    private DubboDriver(String ensemble) {
        var bootstrap = DubboApplication.configure("consumer", ensemble);
        references.values().forEach(bootstrap::reference);
        bootstrap.start();
    }

    public static void main(String[] args) throws IOException {
        Commands.serve(new DubboDriver(args[0])::execute);
    }

    private static ReferenceConfig<Store> reference(String version, String discovery) {
        var reference = new ReferenceConfig<Store>();
        reference.setInterface(Store.class);
        reference.setVersion(version);
        reference.setParameters(new HashMap<>(Map.of("migration.step", discovery)));
        reference.setLoadbalance("roundrobin");
        reference.setTimeout(CALL_TIMEOUT_MILLIS);
        return reference;
    }

    private Collection<String> execute(String command, String argument) {
        return switch (command) {
            case "write" -> write(argument);
            case "read" -> read();
            case "listed" -> listed(references.get(argument));
            case "responding" -> responding(references.get(argument).get());
            case "route" -> route(argument);
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    /**
     * Uses discovery by interface. The other kind can briefly list no provider, because Curator
     * deletes and recreates an instance's znode whenever it reconnects.
     */
    private List<String> write(String key) {
        keys.add(key);
        references.get(Store.BY_INTERFACE).get().put(key);
        return List.of();
    }

    /** Returns the values that the configuration center has for the keys of all writes. */
    private List<String> read() {
        // After its own write, this session sees all earlier writes of the providers.
        DubboApplication.publish(DubboApplication.LOAD_GROUP, "barrier", "barrier");
        var center = DubboApplication.configurationCenter();
        return keys.stream()
                .map(key -> center.getConfig(key, DubboApplication.LOAD_GROUP))
                .filter(Objects::nonNull)
                .toList();
    }

    /** Returns the ports in the consumer's list of providers, which a watch updates. */
    @SuppressWarnings("deprecation") // Dubbo keeps `getInvoker` for tests.
    private static List<String> listed(ReferenceConfig<Store> reference) {
        var cluster = (ClusterInvoker<?>) reference.getInvoker();
        var providers = cluster.getDirectory().getAllInvokers();
        return providers.stream().map(each -> String.valueOf(each.getUrl().getPort())).toList();
    }

    /** Returns the port of the provider for each of several calls. */
    private static List<String> responding(Store store) {
        return Stream.generate(store::port).limit(SAMPLE_CALLS).map(String::valueOf).toList();
    }

    /** Publishes a rule that restricts calls to these comma-separated ports. */
    private static List<String> route(String ports) {
        String service = Store.class.getName() + ":" + Store.BY_INTERFACE + ":";
        String rule = RULE.formatted(service, ports);
        DubboApplication.publish("dubbo", service + ".condition-router", rule);
        return List.of();
    }
}
