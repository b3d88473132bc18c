import java.io.IOException;
import java.util.Collection;
import java.util.List;
import org.apache.spark.SparkConf;
import org.apache.spark.api.java.JavaSparkContext;

/** Runs one Spark application at a time, controlled by `suite.py` and by system properties. */
public final class SparkDriver {
    private static final int PARTITIONS = 2;

    private JavaSparkContext application;

    private SparkDriver() {}

    public static void main(String[] args) throws IOException {
        Commands.serve(new SparkDriver()::execute);
    }

    private Collection<String> execute(String command, String argument) {
        return switch (command) {
            case "start" -> start();
            case "stop" -> stop();
            case "sort" -> sort(List.of(argument.split(" ")));
            default -> throw new IllegalArgumentException("unknown command " + command);
        };
    }

    /** Returns the ID that the master has assigned. */
    private List<String> start() {
        application = new JavaSparkContext(new SparkConf());
        return List.of(application.sc().applicationId());
    }

    private List<String> stop() {
        application.stop();
        return List.of();
    }

    /** Runs a job with a shuffle on the worker. */
    private List<String> sort(List<String> words) {
        var input = application.parallelize(words, PARTITIONS);
        return input.sortBy(word -> word, true, PARTITIONS).collect();
    }
}
