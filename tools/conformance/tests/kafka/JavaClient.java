import java.io.FileReader;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;

/** Produces, consumes in a group and administers. The argument is a file of client properties. */
public class JavaClient {
    static final String TOPIC = "java", GROUP = "java";
    static final TopicPartition FIRST = new TopicPartition(TOPIC, 0);
    static final Properties COMMON = new Properties();

    public static void main(String[] args) throws Exception {
        COMMON.load(new FileReader(args[0]));
        try (var admin = Admin.create(COMMON)) {
            create(admin);
            consume(admin, produce());
            produceConditionally();
            consumeManyPartitions(admin);
            delete(admin);
        }
    }

    static void create(Admin admin) throws Exception {
        equal(3, admin.describeCluster().nodes().get().size());
        var topics = List.of(new NewTopic(TOPIC, 1, (short) 3));
        admin.createTopics(topics).all().get();
        fails(TopicExistsException.class, () -> admin.createTopics(topics).all().get());
        admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(2))).all().get();
        equal(2, admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().size());
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
        var change = new AlterConfigOp(new ConfigEntry("retention.ms", "86400000"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
        equal("86400000", admin.describeConfigs(List.of(topic)).all().get().get(topic).get("retention.ms").value());
    }

    /** Returns the records by their timestamps, since producers with acks=0 may overtake each other. */
    static Map<Long, ProducerRecord<String, String>> produce() throws Exception {
        var sent = new HashMap<Long, ProducerRecord<String, String>>();
        for (var acks : List.of("all", "1", "0")) {
            for (var codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
                try (var producer = producer(Map.of("acks", acks, "compression.type", codec))) {
                    for (var text : Arrays.asList(null, "", codec.repeat(20_000))) {
                        long number = sent.size();
                        var record = new ProducerRecord<>(TOPIC, 0, number, text == null ? null : codec, text);
                        record.headers().add("h", null).add("h", new byte[] {-1});
                        equal(acks.equals("0") ? -1 : number, producer.send(record).get().offset());
                        sent.put(number, record);
                    }
                }
            }
        }
        return sent;
    }

    static void consume(Admin admin, Map<Long, ProducerRecord<String, String>> sent) throws Exception {
        var config = with(Map.of("group.id", GROUP, "group.instance.id", "static", "auto.offset.reset", "earliest",
                "isolation.level", "read_committed", "enable.auto.commit", "false",
                "partition.assignment.strategy", CooperativeStickyAssignor.class.getName()));
        var offsets = Map.of(FIRST, new OffsetAndMetadata(sent.size(), "note"));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(TOPIC));
            while (!sent.isEmpty()) {
                var records = consumer.poll(Duration.ofSeconds(60));
                equal(false, records.isEmpty());
                for (var got : records) {
                    equal(sent.remove(got.timestamp()),
                            new ProducerRecord<>(TOPIC, 0, got.timestamp(), got.key(), got.value(), got.headers()));
                }
            }
            consumer.commitSync(offsets);
            equal(7L, consumer.offsetsForTimes(Map.of(FIRST, 7L)).get(FIRST).offset());
            var group = admin.describeConsumerGroups(List.of(GROUP)).all().get().get(GROUP);
            equal(GroupState.STABLE, group.groupState());
            equal(consumer.assignment(), group.members().iterator().next().assignment().topicPartitions());
        }
        equal(offsets, admin.listConsumerGroupOffsets(GROUP).partitionsToOffsetAndMetadata().get());
    }

    /** Uses the consumer protocol with a pattern, and enough partitions for a fetch session. */
    static void consumeManyPartitions(Admin admin) throws Exception {
        int partitions = 120;
        admin.createTopics(List.of(new NewTopic("java-wide", partitions, (short) 3))).all().get();
        var config = with(Map.of("group.id", "java-wide", "group.protocol", "consumer", "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
                var producer = producer(Map.of())) {
            consumer.subscribe(new SubscriptionPattern("java-w.*"));
            for (int number = 0; number < 30; number++) {
                producer.send(new ProducerRecord<>("java-wide", number * 44 % partitions, "k", "" + number)).get();
                var records = consumer.poll(Duration.ofSeconds(60));
                equal(1, records.count());
                equal("" + number, records.iterator().next().value());
            }
            consumer.commitSync();
            var group = admin.describeConsumerGroups(List.of("java-wide")).all().get().get("java-wide");
            equal(List.of(GroupType.CONSUMER, GroupState.STABLE), List.of(group.type(), group.groupState()));
            equal(partitions, group.members().iterator().next().assignment().topicPartitions().size());
        }
        admin.deleteConsumerGroups(List.of("java-wide")).all().get();
    }

    /** An idempotent producer remains usable after a failed condition. */
    static void produceConditionally() throws Exception {
        try (var producer = producer(Map.of())) {
            for (long offset = 0; offset < 2; offset++) {
                var record = new ProducerRecord<>(TOPIC, 1, "k", "v");
                record.headers().add("loggos-if-offset", Long.toString(offset).getBytes());
                equal(offset, producer.send(record).get().offset());
                fails(InvalidRecordException.class, () -> producer.send(record).get());
            }
        }
    }

    static void delete(Admin admin) throws Exception {
        admin.deleteRecords(Map.of(FIRST, RecordsToDelete.beforeOffset(3))).all().get();
        equal(3L, admin.listOffsets(Map.of(FIRST, OffsetSpec.earliest())).all().get().get(FIRST).offset());
        equal(1L, admin.listGroups().all().get().stream().filter(group -> group.groupId().equals(GROUP)).count());
        // The static member has not left.
        fails(GroupNotEmptyException.class, () -> admin.deleteConsumerGroups(List.of(GROUP)).all().get());
        admin.removeMembersFromConsumerGroup(GROUP, new RemoveMembersFromConsumerGroupOptions()).all().get();
        admin.deleteConsumerGroups(List.of(GROUP)).all().get();
        admin.deleteTopics(List.of(TOPIC)).all().get();
        equal(false, admin.listTopics().names().get().contains(TOPIC));
    }

    static Properties with(Map<String, String> settings) {
        var config = (Properties) COMMON.clone();
        config.putAll(settings);
        return config;
    }

    static Producer<String, String> producer(Map<String, String> settings) {
        return new KafkaProducer<>(with(settings), new StringSerializer(), new StringSerializer());
    }

    static void equal(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) throw new AssertionError("expected " + expected + ", got " + actual);
    }

    static void fails(Class<?> expected, Callable<?> action) throws Exception {
        try {
            action.call();
        } catch (Exception error) {
            if (expected.isInstance(error) || expected.isInstance(error.getCause())) return;
            throw error;
        }
        throw new AssertionError("expected " + expected);
    }
}
