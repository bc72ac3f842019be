"""Compares the puts of 64 tasks: with this client, and with gRPC through a gateway. It alternates between the two.

Usage: after `install.sh --release`, and `pip install etcd3 'protobuf<3.21'` in target/python:
       QUORATE=target/dist/quorate target/python/bin/python tests/external/python/bench.py
"""

import asyncio
import statistics
import time

import grpc
from etcd3 import etcdrpc
from quorate_client import AsyncClient, dev

TASKS = 64
SECONDS = 4
ROUNDS = 5
VALUE = bytes(100)


async def measure(put):
    async def work(key):
        count = 0
        while time.monotonic() < start + SECONDS:
            await put(key)
            count += 1
        return count

    await put(b"warm-up")
    start = time.monotonic()
    counts = await asyncio.gather(*(work(b"key/%d" % task) for task in range(TASKS)))
    return round(sum(counts) / (time.monotonic() - start))


async def compare(cluster):
    channel = grpc.aio.insecure_channel(cluster.gateway, [("grpc.enable_http_proxy", 0)])
    async with channel, AsyncClient(cluster.printed["config"]) as client:
        stub = etcdrpc.KVStub(channel)
        puts = {
            "quorate_client": lambda key: client.put(key, VALUE),
            "gRPC and gateway": lambda key: stub.Put(etcdrpc.PutRequest(key=key, value=VALUE)),
        }
        rates = {name: [] for name in puts}
        for _ in range(ROUNDS):
            for name, put in puts.items():
                rates[name].append(await measure(put))
    for name, rounds in rates.items():
        print(f"{name:18} {statistics.median(rounds):6} puts/s, the median of {rounds}")


with dev.start() as cluster:
    asyncio.run(compare(cluster))
