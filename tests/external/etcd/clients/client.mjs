// The calls of the package etcd3, against the server in the first argument.
import { Etcd3 } from "etcd3";

const client = new Etcd3({ hosts: process.argv[2] });
const watcher = await client.watch().prefix("js/").create();
const events = [];
const seen = new Promise((resolve) => {
  watcher.on("put", (item) => events.push(`put ${item.key} ${item.value}`));
  watcher.on("delete", (item) => {
    events.push(`delete ${item.key}`);
    resolve();
  });
});
await client.put("js/a").value("1");
console.log("get", await client.get("js/a").string());
await client.put("js/b").value("2");
console.log("all", JSON.stringify(await client.getAll().prefix("js/").strings()));
const done = await client
  .if("js/a", "Value", "==", "1")
  .then(client.put("js/a").value("3"))
  .else(client.get("js/a"))
  .commit();
console.log("transaction", done.succeeded, await client.get("js/a").string());
const lease = client.lease(10);
await lease.put("js/leased").value("x");
console.log("lease", await client.get("js/leased").string());
await lease.revoke();
await seen;
console.log(events.join("\n"));
console.log("lock", await client.lock("js-lock").do(async () => "held"));
await watcher.cancel();
client.close();
// Timers of the package would keep the process alive for 15 seconds.
process.stdout.write("", () => process.exit());
