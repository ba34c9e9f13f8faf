import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.common.message.FetchResponseData;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.*;
import org.apache.kafka.common.utils.Utils;

/** Kafka's own codec, for codec.py: each line of JSON is a request to encode or a response to decode. */
public class Codec {
    public static void main(String[] args) throws Exception {
        var json = new ObjectMapper();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var task = json.readTree(lines.nextLine());
            var api = ApiKeys.forId(task.get("key").asInt());
            var header = new RequestHeader(api, task.get("version").shortValue(), "codec", task.get("id").asInt());
            try {
                var result = task.has("request")
                        ? encode(header, task.get("request"))
                        : decode(header, ByteBuffer.wrap(Base64.getDecoder().decode(task.get("response").asText())));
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

    static Object decode(RequestHeader header, ByteBuffer bytes) throws Exception {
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
                var values = ((ObjectNode) holders.next()).putArray("records");
                for (var batch : FetchResponse.recordsOrFail(partition).batches()) {
                    batch.ensureValid();
                    batch.forEach(record -> values.add(Utils.utf8(record.value())));
                }
            }));
        }
        return fields;
    }
}
