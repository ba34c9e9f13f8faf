import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Transactional producers that atomicity.py controls. The arguments are the brokers, the topic and the transactions'
 * timeout. Each line of input has a command, a producer's number and arguments, and gets "ok" or an exception as its answer.
 */
public class JavaWriter {
    public static void main(String[] args) {
        var producers = new HashMap<String, Producer<String, String>>();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var words = lines.nextLine().split(" ");
            var producer = producers.get(words[1]);
            try {
                switch (words[0]) {
                    case "open" -> {
                        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "transactional.id", words[2],
                                "transaction.timeout.ms", args[2], "request.timeout.ms", 2000, "max.block.ms", 30_000);
                        producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
                        producers.put(words[1], producer);
                        producer.initTransactions();
                    }
                    case "begin" -> producer.beginTransaction();
                    case "send" -> producer.send(new ProducerRecord<>(args[1], Integer.valueOf(words[2]), null, words[3]));
                    case "flush" -> producer.flush();
                    case "commit" -> producer.commitTransaction();
                    case "abort" -> producer.abortTransaction();
                    case "close" -> producers.remove(words[1]).close(Duration.ZERO);
                    default -> throw new AssertionError(words[0]);
                }
                System.out.println("ok");
            } catch (RuntimeException error) {
                System.out.println((error + " " + error.getCause()).replace('\n', ' '));
            }
        }
    }
}
