// Produces, consumes in a group and administers with kafkajs. The argument is its configuration in JSON.
const assert = require("node:assert/strict");
const { CompressionTypes, ConfigResourceTypes, Kafka, logLevel } = require("kafkajs");

const kafka = new Kafka({ ...JSON.parse(process.argv[2]), logLevel: logLevel.ERROR });
const topic = "kafkajs", groupId = "kafkajs";
const messages = [
  { key: Buffer.from("k"), value: null, timestamp: "77", headers: { h: [Buffer.from("1"), Buffer.from("2")] } },
  { key: null, value: Buffer.alloc(0), timestamp: "78", headers: {} },
];

async function produce() {
  const sent = [];
  for (const acks of [-1, 1, 0]) {
    const producer = kafka.producer({ idempotent: acks === -1 });
    await producer.connect();
    // kafkajs has no other codec built in.
    for (const compression of [CompressionTypes.None, CompressionTypes.GZIP]) {
      const results = await producer.send({ topic, acks, compression, messages });
      if (acks !== 0) assert.equal(Number(results[0].baseOffset), sent.length);
      sent.push(...messages);
    }
    await producer.disconnect();
  }
  return sent;
}

async function consume(admin, count) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 100 }), received = [];
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    consumer.on(consumer.events.END_BATCH_PROCESS, () => received.length >= count && resolve());
    consumer.run({ eachMessage: async ({ message }) => received.push(message) });
  });
  const [group] = (await admin.describeGroups([groupId])).groups;
  assert.deepEqual([group.state, group.members.length], ["Stable", 1]);
  await consumer.disconnect();
  return received.map(({ key, value, timestamp, headers }) => ({ key, value, timestamp, headers }));
}

async function main() {
  const admin = kafka.admin();
  await admin.connect();
  const topics = [{ topic, numPartitions: 1, configEntries: [{ name: "retention.ms", value: "86400000" }] }];
  assert.deepEqual([await admin.createTopics({ topics }), await admin.createTopics({ topics })], [true, false]);
  const resources = [{ type: ConfigResourceTypes.TOPIC, name: topic, configNames: ["retention.ms"] }];
  assert.equal((await admin.describeConfigs({ resources })).resources[0].configEntries[0].configValue, "86400000");

  const sent = await produce();
  assert.deepEqual(await consume(admin, sent.length), sent);
  assert.equal(Number((await admin.fetchOffsets({ groupId }))[0].partitions[0].offset), sent.length);

  await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: "3" }] });
  assert.equal((await admin.fetchTopicOffsets(topic))[0].low, "3");
  await admin.deleteGroups([groupId]);
  await admin.deleteTopics({ topics: [topic] });
  assert(!(await admin.listTopics()).includes(topic));
  await admin.disconnect();
}

main();
