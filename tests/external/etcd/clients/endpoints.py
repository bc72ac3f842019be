"""Gives gRPC's C core several endpoints, which it then sends as an :authority that is not that of a URI."""

import sys

import etcd3

address = sys.argv[1]
host, port = address.split(":")
client = etcd3.client(host=f"ipv4:{address},{host}", port=port)
for value in "1", "2":
    client.put("endpoints", value)
    print(client.get("endpoints")[0].decode())
