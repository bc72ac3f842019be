"""Uses the package etcd3 on a Unix socket. It joins its host and port with a colon."""

import sys

import etcd3

path = sys.argv[1]
client = etcd3.client(host="unix", port=path)
revision = client.put("python", "works").header.revision
assert client.watch_once("python", start_revision=revision).value == b"works"
assert [list(member.client_urls) for member in client.members] == [[f"unix://{path}"]]
