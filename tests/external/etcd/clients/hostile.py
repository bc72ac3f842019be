"""Sends a gateway malformed requests, more connections than an application needs, and a deletion that is too large.

Usage: hostile.py ADDRESS PROCESS KEYS

Each request must have a clear error, the memory of the gateway must stay below 256 MiB, and a well-behaved
client must be served meanwhile.
"""

import base64
import http.client
import json
import resource
import socket
import sys

host, port = sys.argv[1].split(":")
process, keys = sys.argv[2], int(sys.argv[3])
address = (host, int(port))
MAX_MEMORY_KIB = 256 << 10


def encode(text):
    return base64.b64encode(text.encode()).decode()


def call(path, body):
    """The status and the answer to a JSON request."""
    connection = http.client.HTTPConnection(*address, timeout=30)
    text = body if isinstance(body, str) else json.dumps(body)
    connection.request("POST", path, text, {"Content-Type": "application/json"})
    response = connection.getresponse()
    return response.status, json.loads(response.read())


def require_service():
    assert call("/v3/kv/put", {"key": encode("well-behaved"), "value": encode("1")})[0] == 200
    with open(f"/proc/{process}/status") as status:
        memory = next(int(line.split()[1]) for line in status if line.startswith("VmRSS:"))
    assert memory < MAX_MEMORY_KIB, f"the gateway uses {memory} KiB"


for body in ["{", "[]", '{"key": 5}', '{"key": "!!"}', "[" * 100_000, '{"key": "%s"}' % ("A" * 3_000_000)]:
    status, answer = call("/v3/kv/put", body)
    assert status == 400 and answer["code"] == 3 and answer["message"], (body[:20], status, answer)
for frame in [b"\xff" * 1000, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 1000]:
    with socket.create_connection(address) as connection:
        connection.sendall(frame)
require_service()

# A watch that nobody reads.
watch = socket.create_connection(address)
body = json.dumps({"create_request": {"key": encode("many/"), "range_end": encode("many0")}})
watch.sendall(f"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
for first in range(0, keys, 100):
    puts = [{"key": encode(f"many/{key}"), "value": encode("x" * 500)} for key in range(first, first + 100)]
    status, answer = call("/v3/kv/txn", {"success": [{"request_put": put} for put in puts]})
    assert status == 200, answer
require_service()

everything = {"key": encode("many/"), "range_end": encode("many0")}
status, answer = call("/v3/kv/deleterange", everything)
assert status == 200 and int(answer["deleted"]) == keys, answer
require_service()

maximum = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))
count = 10_000 if maximum == resource.RLIM_INFINITY else min(10_000, maximum - 1_000)
connections = [socket.create_connection(address) for _ in range(count)]
require_service()
for connection in connections:
    connection.close()
require_service()
print("the gateway has withstood all requests")
