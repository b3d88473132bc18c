import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.util.ratelimit.RateLimiterStrategy;
import org.apache.flink.connector.datagen.source.DataGeneratorSource;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.core.fs.Path;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;

/**
 * Writes the numbers from zero upward to the directory in its argument. Each checkpoint commits a
 * file, so a recovery from any checkpoint but the latest repeats numbers.
 */
public final class SequenceJob {
    private static final int RECORDS_PER_SECOND = 10;

    private SequenceJob() {}

    public static void main(String[] args) throws Exception {
        var source = new DataGeneratorSource<Long>(
                index -> index,
                Integer.MAX_VALUE,
                RateLimiterStrategy.perSecond(RECORDS_PER_SECOND),
                Types.LONG);
        var sink = FileSink.forRowFormat(new Path(args[0]), new SimpleStringEncoder<Long>())
                .withRollingPolicy(OnCheckpointRollingPolicy.build())
                .build();
        var environment = StreamExecutionEnvironment.getExecutionEnvironment();
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "sequence").sinkTo(sink);
        environment.execute("load");
    }
}
