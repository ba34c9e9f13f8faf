import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.*;

/**
 * A worker for pipeline.py, whose arguments are the brokers and a transactional id. It appends each record's rank in its
 * partition to the value, and aborts some transactions on purpose. After an error that it cannot abort, it exits.
 */
public class JavaPipeline {
    public static void main(String[] args) {
        Map<String, Object> consuming = Map.of("bootstrap.servers", args[0], "group.id", "pipeline",
                "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false,
                "session.timeout.ms", 6000, "heartbeat.interval.ms", 1000, "max.poll.records", 200);
        Map<String, Object> producing = Map.of("bootstrap.servers", args[0], "transactional.id", args[1],
                "transaction.timeout.ms", 15_000, "request.timeout.ms", 2000);
        var consumer = new KafkaConsumer<>(consuming, new StringDeserializer(), new StringDeserializer());
        var producer = new KafkaProducer<>(producing, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        consumer.subscribe(List.of("input"));
        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty() || commits(producer, records, consumer.groupMetadata())) continue;
            producer.abortTransaction();
            records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
        }
    }

    static boolean commits(Producer<String, String> producer, ConsumerRecords<String, String> records,
            ConsumerGroupMetadata member) {
        producer.beginTransaction();
        try {
            for (var record : records) {
                producer.send(new ProducerRecord<>("output", record.value(), record.value() + " " + (record.offset() + 1)));
            }
            producer.sendOffsetsToTransaction(records.nextOffsets(), member);
            if (Math.random() < 0.1) return false;
            producer.commitTransaction();
            return true;
        } catch (KafkaException error) {
            System.out.println(error + " " + error.getCause());
            return false;
        }
    }
}
