"""S2's Python SDK against a gateway: append, read, tail, sessions, fence, trim and full batches."""
import asyncio
import os

from s2_sdk import (S2, AppendInput, CommandRecord, Compression, Endpoints,
                    FencingTokenMismatchError, ReadLimit, ReadUnwrittenError, Record, SeqNum,
                    SeqNumMismatchError)


async def refused(error, call):
    try:
        await call
    except error:
        return
    raise AssertionError(f"no {error.__name__}")


async def check(stream):
    first = Record(body=bytes(range(256)) * 20, headers=[(b"key", b"\xff")], timestamp=7)
    assert (await stream.append(AppendInput([first], match_seq_num=0))).end.seq_num == 1
    await refused(SeqNumMismatchError, stream.append(AppendInput([first], match_seq_num=0)))
    [read] = (await stream.read(start=SeqNum(0))).records
    assert (read.body, read.headers, read.timestamp) == (first.body, first.headers, 7)
    assert not (await stream.read(start=SeqNum(1))).records
    await refused(ReadUnwrittenError, stream.read(start=SeqNum(2)))

    async def follow():
        session = stream.read_session(start=SeqNum(1), limit=ReadLimit(count=200), wait=60)
        return [record.body async for batch in session for record in batch.records]

    bodies, follower = [b"%d" % n * 1000 for n in range(200)], asyncio.create_task(follow())
    async with stream.append_session() as session:
        tickets = [await session.submit(AppendInput([Record(body=body)])) for body in bodies]
        assert [(await ticket).start.seq_num for ticket in tickets] == list(range(1, 201))
    assert await follower == bodies

    await stream.append(AppendInput([CommandRecord.fence("new")]))
    await refused(FencingTokenMismatchError, stream.append(AppendInput([first], fencing_token="a")))
    await stream.append(AppendInput([CommandRecord.trim(150)], fencing_token="new"))
    assert (await stream.read(start=SeqNum(0))).records[0].seq_num == 150
    assert (await stream.check_tail()).seq_num == 203


async def check_full_batches(stream):
    headers = [(b"name-%d" % n, b"value") for n in range(10)]
    records = [Record(body=b"%04d" % n * 256, headers=headers) for n in range(5000)]
    # The largest body, and the most headers, that S2 permits in a record.
    room = (1 << 20) - 8
    records += [Record(body=bytes(room)), Record(body=b"", headers=[(b"\xff", b"")] * (room // 3))]
    async with stream.producer() as producer:
        tickets = [await producer.submit(record) for record in records]
    assert [(await ticket).seq_num for ticket in tickets] == list(range(len(records)))
    session = stream.read_session(start=SeqNum(0), limit=ReadLimit(count=len(records)))
    read = [(record.body, record.headers) async for batch in session for record in batch.records]
    assert read == [(record.body, record.headers) for record in records]


async def main():
    for compression in Compression:
        token, endpoints = os.environ["S2_ACCESS_TOKEN"], Endpoints.from_env()
        async with S2(token, endpoints=endpoints, compression=compression) as s2:
            await s2.ensure_basin("from-python")
            basin, name = s2.basin("from-python"), f"jobs/{compression.name} é"
            await basin.create_stream(name)
            await check(basin.stream(name))
            if compression is Compression.NONE:
                await basin.create_stream("full")
                await check_full_batches(basin.stream("full"))


asyncio.run(main())
