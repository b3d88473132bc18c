import java.io.IOException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;

/** A Pulsar client, controlled by `suite.py`. Its argument is the service URL. */
public final class PulsarDriver {
    private static final String NAMESPACE = "public/default";
    private static final String TOPIC = "persistent://" + NAMESPACE + "/load";
    private static final int PARTITIONS = 4;

    private final PulsarClient client;
    private final Map<String, PulsarAdmin> admins = new HashMap<>();
    private Producer<String> producer;

    private PulsarDriver(String url) throws IOException {
        client = PulsarClient.builder()
                .serviceUrl(url)
                .maxBackoffInterval(2, TimeUnit.SECONDS)
                .operationTimeout(2, TimeUnit.MINUTES)
                .build();
    }

    public static void main(String[] args) throws IOException {
        Commands.serve(new PulsarDriver(args[0])::execute);
    }

    /** The first word after an administrative command is the HTTP address of a broker. */
    private Collection<String> execute(String command, String argument) throws Exception {
        String[] words = argument.split(" ");
        return switch (command) {
            case "write" -> write(argument);
            case "read" -> read();
            case "create" -> create(admin(words[0]));
            case "owners" -> admin(words[0]).lookups().lookupPartitionedTopic(TOPIC).values();
            case "leader" -> List.of(admin(words[0]).brokers().getLeaderBroker().getBrokerId());
            case "limit" -> limit(admin(words[0]));
            case "set-limit" -> setLimit(admin(words[0]), Integer.parseInt(words[1]));
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    private PulsarAdmin admin(String broker) throws IOException {
        if (!admins.containsKey(broker)) {
            admins.put(broker, PulsarAdmin.builder().serviceHttpUrl("http://" + broker).build());
        }
        return admins.get(broker);
    }

    private List<String> create(PulsarAdmin admin) throws Exception {
        admin.topics().createPartitionedTopic(TOPIC, PARTITIONS);
        // Pulsar deletes the messages that no subscription needs.
        admin.topics().createSubscription(TOPIC, "retain", MessageId.earliest);
        // The default timeout of a send is no longer than the session of a killed broker.
        producer = client.newProducer(Schema.STRING)
                .topic(TOPIC)
                .enableBatching(false)
                .sendTimeout(2, TimeUnit.MINUTES)
                .create();
        return List.of();
    }

    private List<String> write(String key) throws IOException {
        producer.send(key);
        return List.of();
    }

    /** Returns the values of all messages. */
    private List<String> read() throws IOException {
        List<String> values = new ArrayList<>();
        for (int number = 0; number < PARTITIONS; number++) {
            var builder = client.newReader(Schema.STRING).topic(TOPIC + "-partition-" + number);
            try (var reader = builder.startMessageId(MessageId.earliest).create()) {
                while (reader.hasMessageAvailable()) {
                    values.add(reader.readNext().getValue());
                }
            }
        }
        return values;
    }

    /** Returns a policy of the namespace from the broker's cache, which a watch updates. */
    private static List<String> limit(PulsarAdmin admin) throws Exception {
        return List.of(String.valueOf(admin.namespaces().getMaxProducersPerTopic(NAMESPACE)));
    }

    private static List<String> setLimit(PulsarAdmin admin, int limit) throws Exception {
        admin.namespaces().setMaxProducersPerTopic(NAMESPACE, limit);
        return List.of();
    }
}
