import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A load for transaction_speed.py, which prints the records per second after a warm-up. The arguments are the brokers,
 * the topic, its partitions, the producers, a record's bytes, the seconds to warm up and to measure, and the milliseconds
 * between commits. With 0 ms, a transaction has one record for each partition. With -1 ms, there are no transactions.
 * Any further arguments are settings of the client, as NAME=VALUE.
 */
public class JavaTransactionLoad {
    public static void main(String[] args) throws Exception {
        int producers = Integer.parseInt(args[3]);
        var pool = Executors.newFixedThreadPool(producers);
        Callable<Double> task = () -> produce(args);
        try {
            double rate = 0;
            for (var result : pool.invokeAll(Collections.nCopies(producers, task))) rate += result.get();
            System.out.println(rate);
        } finally {
            pool.shutdown();
        }
    }

    static double produce(String[] args) throws Exception {
        int partitions = Integer.parseInt(args[2]);
        var value = new byte[Integer.parseInt(args[4])];
        long commitNs = Long.parseLong(args[7]) * 1_000_000;
        var config = new HashMap<String, Object>(Map.of("bootstrap.servers", args[0], "batch.size", 256 << 10));
        if (commitNs >= 0) config.put("transactional.id", UUID.randomUUID().toString());
        for (var setting : Arrays.copyOfRange(args, 8, args.length)) {
            var parts = setting.split("=", 2);
            config.put(parts[0], parts[1]);
        }
        var failure = new AtomicReference<Exception>();
        Callback noteFailure = (metadata, error) -> failure.compareAndSet(null, error);
        double rate = 0;
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            if (commitNs >= 0) producer.initTransactions();
            for (var seconds : List.of(args[5], args[6])) {
                long count = 0, began = System.nanoTime(), end = began + Long.parseLong(seconds) * 1_000_000_000;
                while (System.nanoTime() < end) {
                    if (commitNs >= 0) producer.beginTransaction();
                    long due = commitNs >= 0 ? System.nanoTime() + commitNs : end;
                    do {
                        for (int partition = 0; partition < partitions; partition++, count++) {
                            producer.send(new ProducerRecord<>(args[1], partition, null, value), noteFailure);
                        }
                    } while (System.nanoTime() < due);
                    // Without this, a commit may overtake the batches and have to be retried after a pause.
                    producer.flush();
                    if (commitNs >= 0) producer.commitTransaction();
                }
                rate = count * 1e9 / (System.nanoTime() - began);
            }
        }
        if (failure.get() != null) throw failure.get();
        return rate;
    }
}
