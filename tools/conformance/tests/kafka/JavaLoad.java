import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.serialization.*;

/** The loads of compare.py. Each line of JSON is a task. One process runs them all, so its JIT stays warm. */
public class JavaLoad {
    static final ObjectMapper JSON = new ObjectMapper();
    static final Scanner INPUT = new Scanner(System.in);
    /** Far more than a batch, so that no codec sees a value twice. */
    static final int POOL_BYTES = 8 << 20;

    final JsonNode task;
    final String topic;
    final List<TopicPartition> partitions;
    final Properties config;
    final AtomicReference<Exception> failure = new AtomicReference<>();

    public static void main(String[] args) throws Exception {
        while (INPUT.hasNextLine()) {
            var load = new JavaLoad(JSON.readTree(INPUT.nextLine()));
            switch (load.task.get("kind").asText()) {
                case "produce" -> load.produce();
                case "consume" -> load.consume();
                case "trickle" -> load.trickle();
                case "failover" -> load.failover();
                default -> throw new IllegalArgumentException(load.task.toString());
            }
            System.out.println("{}");
        }
    }

    JavaLoad(JsonNode task) {
        this.task = task;
        topic = task.get("topic").asText();
        partitions = IntStream.range(0, number("partitions")).mapToObj(at -> new TopicPartition(topic, at)).toList();
        config = JSON.convertValue(task.get("config"), Properties.class);
    }

    int number(String name) {
        return task.get(name).asInt();
    }

    /** Waits for a line before and after the work, so that the caller's CPU clocks exclude connecting and closing. */
    void measure(Callable<Map<String, Number>> work) throws Exception {
        System.out.println("{}");
        INPUT.nextLine();
        long start = System.nanoTime();
        var result = new HashMap<>(work.call());
        result.put("seconds", (System.nanoTime() - start) / 1e9);
        if (failure.get() != null) throw failure.get();
        System.out.println(JSON.writeValueAsString(result));
        INPUT.nextLine();
    }

    void produce() throws Exception {
        int size = number("size"), count = number("records");
        var random = new Random(1);
        var values = new byte[POOL_BYTES / size][size];
        for (int i = 0; i < values.length; i++) {
            if (task.get("json").asBoolean()) values[i] = events(random, size);
            else random.nextBytes(values[i]);
        }
        try (var producer = producer()) {
            Callback check = (metadata, error) -> {
                if (error != null) failure.set(error);
            };
            measure(() -> {
                long bytes = 0;
                for (int i = 0; i < count; i++) {
                    var value = values[i % values.length];
                    producer.send(new ProducerRecord<>(topic, value), check);
                    bytes += value.length;
                }
                producer.flush();
                return Map.of("bytes", bytes, "wire_bytes", metric(producer.metrics(), "outgoing-byte-total"));
            });
        }
    }

    /** A JSON array of click events, of about this size. */
    static byte[] events(Random random, int size) {
        var kinds = List.of("page_view", "add_to_cart", "checkout", "search");
        var array = new StringJoiner(",", "[", "]");
        while (array.length() < size - 80) {
            array.add("{\"user_id\":" + random.nextInt(1_000_000) + ",\"event\":\"" + kinds.get(random.nextInt(4))
                    + "\",\"session\":\"" + Integer.toHexString(random.nextInt())
                    + "\",\"path\":\"/shop/products/" + random.nextInt(10_000)
                    + "\",\"currency\":\"EUR\",\"logged_in\":" + random.nextBoolean()
                    + ",\"duration_ms\":" + random.nextInt(5000) + "}");
        }
        return array.toString().getBytes();
    }

    void consume() throws Exception {
        try (var consumer = consumer()) {
            var ends = new HashMap<>(consumer.endOffsets(partitions));
            measure(() -> {
                long bytes = 0;
                while (!ends.isEmpty()) {
                    var records = poll(consumer);
                    for (var record : records) bytes += record.value().length;
                    for (var partition : records.partitions()) {
                        // A fetch of finished partitions would be a long poll that delays the others.
                        if (ends.remove(partition, consumer.position(partition))) consumer.pause(List.of(partition));
                    }
                }
                return Map.of("bytes", bytes, "wire_bytes", metric(consumer.metrics(), "incoming-byte-total"));
            });
        }
    }

    /** Sends at a fixed rate, without waiting for acknowledgements, to a consumer at the end of the partition. */
    void trickle() throws Exception {
        int count = number("records");
        long interval = 1_000_000_000L / number("rate");
        long[] sent = new long[count], acknowledged = new long[count], received = new long[count];
        try (var producer = producer(); var consumer = consumer()) {
            poll(consumer);
            var sender = new FutureTask<>(() -> {
                long start = System.nanoTime();
                IntStream.range(0, count).forEach(i -> {
                    while ((sent[i] = System.nanoTime()) < start + i * interval) {
                        LockSupport.parkNanos(start + i * interval - sent[i]);
                    }
                    producer.send(new ProducerRecord<>(topic, new byte[100]), (metadata, error) -> {
                        acknowledged[i] = System.nanoTime();
                        if (error != null) failure.set(error);
                    });
                });
                producer.flush();
            }, null);
            measure(() -> {
                new Thread(sender).start();
                for (int done = 0; done < count; ) {
                    int end = done + poll(consumer).count();
                    Arrays.fill(received, done, end, System.nanoTime());
                    done = end;
                }
                sender.get();
                return Map.of("ack_ms_p50", delayMs(sent, acknowledged, 0.5),
                        "end_to_end_ms_p50", delayMs(sent, received, 0.5),
                        "end_to_end_ms_p99", delayMs(sent, received, 0.99));
            });
        }
    }

    static double delayMs(long[] from, long[] to, double quantile) {
        var delays = IntStream.range(0, from.length).mapToLong(i -> to[i] - from[i]).sorted().toArray();
        return delays[(int) (quantile * delays.length)] / 1e6;
    }

    /** Kills the leader between two records, and finds the longest wait for an acknowledgement. */
    void failover() throws Exception {
        try (var producer = producer()) {
            var leader = ProcessHandle.of(number("pid")).orElseThrow();
            measure(() -> {
                // The client rations its requests for metadata, and has just made one.
                Thread.sleep(300);
                leader.destroyForcibly();
                long longest = 0;
                for (int i = 0; i < 20; i++) {
                    long start = System.nanoTime();
                    producer.send(new ProducerRecord<>(topic, new byte[100])).get();
                    longest = Math.max(longest, System.nanoTime() - start);
                }
                return Map.of("pause_s", longest / 1e9);
            });
        }
    }

    /** An empty record for each partition gives the producer its id and its connections. */
    Producer<byte[], byte[]> producer() throws Exception {
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        var sends = partitions.stream()
                .map(at -> producer.send(new ProducerRecord<>(topic, at.partition(), null, new byte[0]))).toList();
        for (var send : sends) send.get();
        return producer;
    }

    Consumer<byte[], byte[]> consumer() {
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(partitions);
        partitions.forEach(partition -> consumer.seek(partition, 0));
        return consumer;
    }

    static ConsumerRecords<byte[], byte[]> poll(Consumer<byte[], byte[]> consumer) {
        var records = consumer.poll(Duration.ofSeconds(60));
        if (records.isEmpty()) throw new AssertionError("no record arrived for a minute");
        return records;
    }

    static double metric(Map<MetricName, ? extends Metric> metrics, String name) {
        return (double) metrics.values().stream()
                .filter(metric -> metric.metricName().name().equals(name))
                .filter(metric -> !metric.metricName().tags().containsKey("node-id"))
                .findFirst().orElseThrow().metricValue();
    }
}
