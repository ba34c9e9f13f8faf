import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/** JavaRack PROPERTIES TOPIC COUNT: consumes partition 0, and prints the bytes received from each broker. */
public class JavaRack {
    public static void main(String[] args) throws Exception {
        var config = new Properties();
        config.load(new FileReader(args[0]));
        config.put("auto.offset.reset", "none");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            var partition = new TopicPartition(args[1], 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            for (long next = 0; next < Long.parseLong(args[2]); ) {
                var records = consumer.poll(Duration.ofSeconds(60));
                if (records.isEmpty()) throw new AssertionError("stalled at " + next);
                for (var record : records) {
                    if (record.offset() != next++) throw new AssertionError("unexpected " + record.offset());
                }
            }
            consumer.metrics().forEach((name, metric) -> {
                if (name.name().equals("incoming-byte-total") && name.tags().containsKey("node-id")) {
                    System.out.println(name.tags().get("node-id") + " " + ((Double) metric.metricValue()).longValue());
                }
            });
        }
    }
}
