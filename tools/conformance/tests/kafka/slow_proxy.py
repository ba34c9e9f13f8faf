"""slow_proxy.py LISTEN TARGET: forwards each connection after a pause, as if the target were far away."""

import asyncio
import sys
from contextlib import closing, suppress

PAUSE_S = 0.2


async def copy(reader, writer):
    with closing(writer), suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def forward(from_client, to_client):
    await asyncio.sleep(PAUSE_S)
    from_target, to_target = await asyncio.open_connection(*sys.argv[2].split(":"))
    await asyncio.gather(copy(from_client, to_target), copy(from_target, to_client))


async def main():
    server = await asyncio.start_server(forward, *sys.argv[1].split(":"))
    await server.serve_forever()


asyncio.run(main())
