import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.nio.ByteBuffer;
import java.util.*;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.FetchResponseData;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.utils.*;

/** Kafka's own codec, for codec.py: each line of JSON is a request to encode, a response to decode or bytes to compress. */
public class Codec {
    public static void main(String[] args) throws Exception {
        var json = new ObjectMapper();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var task = json.readTree(lines.nextLine());
            if (task.has("compress")) {
                System.out.println(json.writeValueAsString(Map.of("result", compress(task))));
                continue;
            }
            var api = ApiKeys.forId(task.get("key").asInt());
            var header = new RequestHeader(api, task.get("version").shortValue(), "codec", task.get("id").asInt());
            try {
                var result = task.has("request")
                        ? encode(header, task.get("request"))
                        : decode(header, ByteBuffer.wrap(task.get("response").binaryValue()), task.path("batches").asBoolean());
                System.out.println(json.writeValueAsString(Map.of("result", result)));
            } catch (Exception error) {
                System.out.println(json.writeValueAsString(Map.of("error", header + ": " + error + error.getCause())));
            }
        }
    }

    static Class<?> converter(Message message) throws Exception {
        return Class.forName(message.getClass().getName() + "JsonConverter");
    }

    static byte[] encode(RequestHeader header, JsonNode fields) throws Exception {
        var read = converter(header.apiKey().messageType.newRequest()).getMethod("read", JsonNode.class, short.class);
        var request = (Message) read.invoke(null, fields, header.apiVersion());
        return RequestUtils.serialize(header.data(), header.headerVersion(), request, header.apiVersion()).array();
    }

    static Object decode(RequestHeader header, ByteBuffer bytes, boolean describesBatches) throws Exception {
        short version = header.apiVersion();
        int id = ResponseHeader.parse(bytes, header.apiKey().responseHeaderVersion(version)).correlationId();
        if (id != header.correlationId()) throw new Exception("the response is for request " + id);
        var response = header.apiKey().messageType.newResponse();
        response.read(new ByteBufferAccessor(bytes), version);
        if (bytes.hasRemaining()) throw new Exception(bytes.remaining() + " bytes are left after " + response);
        var write = converter(response).getMethod("write", response.getClass(), short.class);
        var fields = (JsonNode) write.invoke(null, response, version);
        if (response instanceof FetchResponseData fetched) {
            // The converter leaves records out.
            var holders = fields.findParents("records").iterator();
            fetched.responses().forEach(topic -> topic.partitions().forEach(partition -> {
                if (describesBatches) {
                    describe(partition, (ObjectNode) holders.next());
                    return;
                }
                var values = ((ObjectNode) holders.next()).putArray("records");
                for (var batch : FetchResponse.recordsOrFail(partition).batches()) {
                    batch.ensureValid();
                    batch.forEach(record -> values.add(Utils.utf8(record.value())));
                }
            }));
        }
        return fields;
    }

    /** Leaves out a final partial batch, as consumers do, and whatever depends on the broker's clock. */
    static void describe(FetchResponseData.PartitionData partition, ObjectNode holder) {
        var batches = holder.putArray("batches");
        var records = holder.putArray("records");
        try {
            for (var batch : FetchResponse.recordsOrFail(partition).batches()) {
                batch.ensureValid();
                boolean isStamped = batch.timestampType() == TimestampType.LOG_APPEND_TIME;
                batches.add("%d..%d %s %d B, sequence %d, %s".formatted(batch.baseOffset(), batch.lastOffset(),
                        batch.compressionType(), batch.sizeInBytes(), batch.baseSequence(),
                        isStamped ? "append time" : "time " + batch.maxTimestamp() + ", crc " + batch.checksum()));
                for (var record : batch) {
                    records.add("%d at %s, contents %08x".formatted(record.offset(),
                            isStamped ? "append time" : record.timestamp(),
                            Objects.hash(record.key(), record.value(), Arrays.hashCode(record.headers()))));
                }
            }
        } catch (RuntimeException error) {
            holder.put("unreadable", error.toString());
        }
    }

    static byte[] compress(JsonNode task) throws Exception {
        var output = new ByteBufferOutputStream(1024);
        try (var stream = Compression.of(task.get("codec").asText()).build().wrapForOutput(output, (byte) 2)) {
            stream.write(task.get("compress").binaryValue());
        }
        return Utils.toArray(output.buffer().flip());
    }
}
