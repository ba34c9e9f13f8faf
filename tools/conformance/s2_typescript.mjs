// S2's TypeScript SDK against a gateway: append, read, tail, sessions, fence and trim.
import assert from "node:assert/strict";
import * as sdk from "@s2-dev/streamstore";

const { AppendInput, AppendRecord } = sdk;
// The SDK repeats an append that has waited for 5 s, also in its own queue. On a busy host the last
// of 200 would be appended twice.
const retry = { requestTimeoutMillis: 120_000 };
const s2 = new sdk.S2({ ...sdk.S2Environment.parse(), retry });
await s2.basins.create({ basin: "from-typescript" });
const basin = s2.basin("from-typescript");
const from = seqNum => ({ start: { from: { seqNum } } });

// "fetch" is what a browser has: JSON and Server-Sent Events.
for (const transport of ["fetch", "s2s"]) {
  const name = `jobs/${transport}`;
  await basin.streams.create({ stream: name });
  const stream = basin.stream(name, { forceTransport: transport });
  const append = (record, options) => stream.append(AppendInput.create([record], options));

  const first = AppendRecord.bytes({ body: Uint8Array.of(0, 255) });
  assert.equal((await append(first, { matchSeqNum: 0 })).end.seqNum, 1);
  await assert.rejects(append(first, { matchSeqNum: 0 }), sdk.SeqNumMismatchError);
  assert.deepEqual([...(await stream.read(from(0), { as: "bytes" })).records[0].body], [0, 255]);
  assert.equal((await stream.read(from(1))).records.length, 0);
  await assert.rejects(stream.read(from(2)), sdk.RangeNotSatisfiableError);

  const bodies = Array.from({ length: 200 }, (_, n) => `é ${n}\n`);
  const stop = { limits: { count: bodies.length }, waitSecs: 60 };
  const follower = await stream.readSession({ ...from(1), stop });
  const [session, tickets, followed] = [await stream.appendSession(), [], []];
  for (const body of bodies)
    tickets.push(await session.submit(AppendInput.create([AppendRecord.string({ body })])));
  for (const [n, ticket] of tickets.entries()) assert.equal((await ticket.ack()).end.seqNum, n + 2);
  await session.close();
  for await (const record of follower) followed.push(record.body);
  assert.deepEqual(followed, bodies);

  await append(AppendRecord.fence("new"));
  await assert.rejects(append(first, { fencingToken: "old" }), sdk.FencingTokenMismatchError);
  await append(AppendRecord.trim(150), { fencingToken: "new" });
  assert.equal((await stream.read(from(0))).records[0].seqNum, 150);
  assert.equal((await stream.checkTail()).tail.seqNum, 203);
  await stream.close();
}
