"""The calls of the package etcd3gw, which uses JSON, against the server in the first argument."""

import sys

import etcd3gw

host, port = sys.argv[1].split(":")
client = etcd3gw.client(host=host, port=int(port), api_path="/v3/")
print("put", client.put("py/a", "1"))
print("get", client.get("py/a"))
print("create", client.create("py/a", "2"), client.create("py/b", "2"))
print("replace", client.replace("py/a", "1", "3"), client.replace("py/a", "1", "4"))
print("prefix", [(value, item["key"], item["version"]) for value, item in client.get_prefix("py/")])
lease = client.lease(ttl=100)
print("lease", client.put("py/c", "5", lease), lease.keys(), lease.ttl() > 90, lease.refresh())
print("revoke", lease.revoke(), client.get("py/c"))
print("delete", client.delete("py/a"), client.delete("py/a"))
with client.lock("py", ttl=10) as lock:
    print("lock", lock.is_acquired())
events, cancel = client.watch("py/d")
client.put("py/d", "6")
event = next(events)
print("event", event["kv"]["key"], event["kv"]["value"])
cancel()
