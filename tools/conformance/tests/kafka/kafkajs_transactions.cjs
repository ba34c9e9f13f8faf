// Commits one transaction between two aborted ones, and reads the topic. The arguments are the brokers in JSON, and a topic.
const assert = require("node:assert/strict");
const { Kafka, logLevel } = require("kafkajs");

const kafka = new Kafka({ brokers: JSON.parse(process.argv[2]), logLevel: logLevel.ERROR });
const topic = process.argv[3];

async function main() {
  const producer = kafka.producer({ transactionalId: topic, idempotent: true, maxInFlightRequests: 1 });
  await producer.connect();
  for (const [value, offset] of [["dropped", "2"], ["kept", "1"], ["dropped", "2"]]) {
    const transaction = await producer.transaction();
    await transaction.send({ topic, messages: [{ value }] });
    await transaction.sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition: 0, offset }] }] });
    await (value === "kept" ? transaction.commit() : transaction.abort());
  }
  await producer.disconnect();

  const consumer = kafka.consumer({ groupId: `${topic}-reader`, maxWaitTimeInMs: 100 }), seen = [];
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    consumer.on(consumer.events.END_BATCH_PROCESS, (event) => event.payload.lastOffset === "2" && resolve());
    consumer.run({ eachMessage: async ({ message }) => seen.push(message.value.toString()) });
  });
  await consumer.disconnect();
  assert.deepEqual(seen, ["kept"]);
}

main();
