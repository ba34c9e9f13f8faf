import java.io.FileReader;
import java.lang.reflect.Field;
import java.time.Duration;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.clients.producer.internals.TransactionManager;
import org.apache.kafka.common.*;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.common.utils.ProducerIdAndEpoch;

/**
 * Runs one case of transactions. The arguments are a file of client properties, the case, and a new topic with eight
 * partitions, whose name also serves as the transactional id and the group.
 */
public class JavaTransactions {
    static final Properties COMMON = new Properties();
    static String name;
    static List<TopicPartition> partitions;
    static TopicPartition first;
    static Admin admin;

    public static void main(String[] args) throws Exception {
        COMMON.load(new FileReader(args[0]));
        name = args[2];
        partitions = IntStream.range(0, 8).mapToObj(index -> new TopicPartition(name, index)).toList();
        first = partitions.get(0);
        admin = Admin.create(COMMON);
        switch (args[1]) {
            case "isolation" -> isolation();
            case "offsets" -> offsets();
            case "fencing" -> fencing();
            case "timeout" -> timeout();
            case "administration" -> administration();
            case "prepare" -> prepare();
            case "resume" -> resume(new ProducerIdAndEpoch(Long.parseLong(args[3]), Short.parseShort(args[4])));
            default -> throw new IllegalArgumentException(args[1]);
        }
    }

    static void isolation() throws Exception {
        var producer = initialized(600_000);
        var kept = new ArrayList<String>();
        var all = new ArrayList<String>();
        for (int number = 0; number < 5; number++) {
            begin(producer, "" + number);
            all.add("" + number);
            equal(List.of(number, number + 1), List.of(end(IsolationLevel.READ_COMMITTED), end(IsolationLevel.READ_UNCOMMITTED)));
            expect("read_committed", kept);
            if (number % 2 == 1) {
                producer.commitTransaction();
                kept.add("" + number);
            } else {
                producer.abortTransaction();
            }
            awaitOutcomes();
            // Only the newer protocol (KIP-890) gives each transaction its own epoch.
            equal(true, manager(producer).isTransactionV2Enabled());
            equal(number + 1, describe().producerEpoch());
        }
        producer.beginTransaction();
        producer.commitTransaction();
        // An abort may overtake the batches of its transaction.
        producer.beginTransaction();
        partitions.forEach(partition -> producer.send(new ProducerRecord<>(name, partition.partition(), null, "hasty")));
        expect("read_committed", kept);
        producer.abortTransaction();
        begin(producer, "last");
        producer.commitTransaction();
        kept.add("last");
        awaitOutcomes();
        expect("read_committed", kept);
        read("read_uncommitted").forEach(values -> equal(all, values.subList(0, all.size())));
    }

    /** Its transactions have no records. */
    static void offsets() throws Exception {
        var producer = initialized(600_000);
        long before = 0;
        for (var protocol : List.of("classic", "consumer")) {
            ConsumerGroupMetadata member;
            try (var consumer = consumer(Map.of("group.id", name, "group.protocol", protocol))) {
                consumer.subscribe(List.of(name));
                while (consumer.assignment().isEmpty()) consumer.poll(Duration.ofMillis(100));
                member = consumer.groupMetadata();
                consumer.commitSync(Map.of(first, new OffsetAndMetadata(before)));
                for (boolean commits : List.of(true, false, true)) {
                    producer.beginTransaction();
                    producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(before + 1, "note")), member);
                    fails(TimeoutException.class, () -> consumer.committed(Set.of(first), Duration.ofSeconds(1)));
                    equal(before, admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get().get(first).offset());
                    if (commits) {
                        producer.commitTransaction();
                        before++;
                    } else {
                        producer.abortTransaction();
                    }
                    equal(new OffsetAndMetadata(before, "note"), consumer.committed(Set.of(first)).get(first));
                }
            }
            producer.beginTransaction();
            fails(CommitFailedException.class,
                    () -> producer.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(99)), member));
            producer.abortTransaction();
        }
    }

    static void fencing() throws Exception {
        var old = initialized(600_000);
        begin(old, "old");
        var sending = initialized(600_000);
        fails(ProducerFencedException.class, old::commitTransaction);
        begin(sending, "sending");
        var last = initialized(600_000);
        awaitOutcomes();
        fails(InvalidProducerEpochException.class, () -> sending.send(new ProducerRecord<>(name, 0, null, "late")).get());
        begin(last, "last");
        fails(ProducerFencedException.class, sending::abortTransaction);
        last.commitTransaction();
        awaitOutcomes();
        expect("read_committed", List.of("last"));
        expect("read_uncommitted", List.of("old", "sending", "last"));
    }

    /** A producer whose transaction has timed out can abort it, and go on. */
    static void timeout() throws Exception {
        var producer = initialized(8000);
        begin(producer, "overdue");
        awaitOutcomes();
        equal(TransactionState.COMPLETE_ABORT, describe().state());
        fails(InvalidProducerEpochException.class, () -> producer.send(new ProducerRecord<>(name, 0, null, "late")).get());
        producer.abortTransaction();
        begin(producer, "next");
        producer.commitTransaction();
        awaitOutcomes();
        expect("read_committed", List.of("next"));
    }

    static void administration() throws Exception {
        fails(TransactionalIdNotFoundException.class, JavaTransactions::describe);
        var producer = initialized(3_600_000);
        equal(List.of(TransactionState.EMPTY), listed(new ListTransactionsOptions()));
        begin(producer, "kept");
        producer.commitTransaction();
        equal(TransactionState.COMPLETE_COMMIT, describe().state());

        long beganMs = System.currentTimeMillis();
        begin(producer, "fenced");
        var open = describe();
        equal(List.of(TransactionState.ONGOING, 3_600_000L, Set.copyOf(partitions)),
                List.of(open.state(), open.transactionTimeoutMs(), open.topicPartitions()));
        equal(true, Math.abs(open.transactionStartTimeMs().getAsLong() - beganMs) < 30_000);
        var ongoing = List.of(TransactionState.ONGOING);
        equal(ongoing, listed(new ListTransactionsOptions().filterStates(ongoing)));
        equal(ongoing, listed(new ListTransactionsOptions().filterProducerIds(List.of(open.producerId()))));
        equal(ongoing, listed(new ListTransactionsOptions().filterOnDuration(0)));
        equal(List.of(), listed(new ListTransactionsOptions().filterStates(List.of(TransactionState.EMPTY))));
        equal(List.of(), listed(new ListTransactionsOptions().filterProducerIds(List.of(1L))));
        equal(List.of(), listed(new ListTransactionsOptions().filterOnDuration(600_000)));
        expectProducer(open, OptionalLong.of(1));

        equal((short) (open.producerEpoch() + 1), admin.fenceProducers(List.of(name)).epochId(name).get());
        fails(ProducerFencedException.class, producer::commitTransaction);
        awaitOutcomes();
        expect("read_committed", List.of("kept"));
        expectProducer(open, OptionalLong.empty());
        var features = admin.describeFeatures().featureMetadata().get().finalizedFeatures();
        equal((short) 2, features.get("transaction.version").maxVersionLevel());
    }

    /** Leaves a transaction open, and prints its producer's id and epoch. */
    static void prepare() throws Exception {
        begin(initialized(3_600_000), "prepared");
        System.out.println(describe().producerId() + " " + describe().producerEpoch());
        Runtime.getRuntime().halt(0);
    }

    /** The client has no method for this. initTransactions would abort the transaction. */
    static void resume(ProducerIdAndEpoch user) throws Exception {
        var producer = producer(3_600_000);
        var manager = manager(producer);
        var state = field(manager, "currentState");
        synchronized (manager) {
            field(manager, "producerIdAndEpoch").set(manager, user);
            field(manager, "transactionStarted").set(manager, true);
            state.set(manager, Arrays.stream(state.getType().getEnumConstants())
                    .filter(constant -> constant.toString().equals("IN_TRANSACTION")).findAny().get());
        }
        producer.commitTransaction();
    }

    static void expectProducer(TransactionDescription of, OptionalLong openFrom) throws Exception {
        for (var partition : admin.describeProducers(partitions).all().get().values()) {
            var found = partition.activeProducers().stream()
                    .map(state -> List.of(state.producerId(), state.lastSequence(), state.currentTransactionStartOffset()));
            equal(List.of(List.of(of.producerId(), 0, openFrom)), found.toList());
        }
    }

    static List<TransactionState> listed(ListTransactionsOptions options) throws Exception {
        return admin.listTransactions(options).all().get().stream()
                .filter(listing -> listing.transactionalId().equals(name)).map(TransactionListing::state).toList();
    }

    static TransactionDescription describe() throws Exception {
        return admin.describeTransactions(List.of(name)).description(name).get();
    }

    static int end(IsolationLevel level) throws Exception {
        var found = admin.listOffsets(Map.of(first, OffsetSpec.latest()), new ListOffsetsOptions(level));
        return (int) found.partitionResult(first).get().offset();
    }

    /** As in Kafka, a partition may learn an outcome after the producer. */
    static void awaitOutcomes() throws Exception {
        try (var stable = consumer(Map.of("isolation.level", "read_committed")); var hasty = consumer(Map.of())) {
            while (!stable.endOffsets(partitions).equals(hasty.endOffsets(partitions))) Thread.sleep(50);
        }
    }

    /** Begins a transaction with a record in each partition. */
    static void begin(Producer<String, String> producer, String value) throws Exception {
        producer.beginTransaction();
        var sent = partitions.stream().map(to -> producer.send(new ProducerRecord<>(name, to.partition(), null, value)));
        for (var result : sent.toList()) result.get();
    }

    static void expect(String isolation, List<String> expected) {
        read(isolation).forEach(values -> equal(expected, values));
    }

    /** The values of each partition. */
    static Collection<List<String>> read(String isolation) {
        var values = new HashMap<Integer, List<String>>();
        partitions.forEach(partition -> values.put(partition.partition(), new ArrayList<>()));
        try (var consumer = consumer(Map.of("isolation.level", isolation))) {
            consumer.assign(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> values.get(record.partition()).add(record.value()));
            }
        }
        return values.values();
    }

    static Consumer<String, String> consumer(Map<String, String> settings) {
        var config = (Properties) COMMON.clone();
        config.putAll(Map.of("auto.offset.reset", "earliest", "enable.auto.commit", "false", "fetch.max.wait.ms", "50"));
        config.putAll(settings);
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    static Producer<String, String> producer(int timeoutMs) {
        var config = (Properties) COMMON.clone();
        config.putAll(Map.of("transactional.id", name, "transaction.timeout.ms", "" + timeoutMs));
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    static Producer<String, String> initialized(int timeoutMs) {
        var producer = producer(timeoutMs);
        producer.initTransactions();
        return producer;
    }

    static TransactionManager manager(Producer<String, String> producer) throws Exception {
        return (TransactionManager) field(producer, "transactionManager").get(producer);
    }

    static Field field(Object owner, String fieldName) throws Exception {
        var field = owner.getClass().getDeclaredField(fieldName);
        field.setAccessible(true);
        return field;
    }

    static void equal(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) throw new AssertionError("expected " + expected + ", got " + actual);
    }

    interface Action {
        void run() throws Exception;
    }

    static void fails(Class<?> expected, Action action) throws Exception {
        try {
            action.run();
        } catch (Exception error) {
            if (expected.isInstance(error) || expected.isInstance(error.getCause())) return;
            throw error;
        }
        throw new AssertionError("expected " + expected);
    }
}
