"""Logs in with the package etcd3, which uses gRPC's C core. See login.sh for the arguments."""

import sys

import etcd3

address, ca, password = sys.argv[1:]
host, port = address.rsplit(":", 1)
client = etcd3.client(host=host, port=port, ca_cert=ca, user="app", password=password)
revision = client.put("python", "works").header.revision
print(client.watch_once("python", start_revision=revision).value.decode())
