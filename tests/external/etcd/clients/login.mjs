// Logs in with the package etcd3. See login.sh for the arguments.
import { readFileSync } from "node:fs";
import { once } from "node:events";
import { Etcd3 } from "etcd3";

const [address, ca, password] = process.argv.slice(2);
const client = new Etcd3({
  hosts: `https://${address}`,
  credentials: { rootCertificate: readFileSync(ca) },
  auth: { username: "app", password },
});
await client.get("node");
const change = once(await client.watch().key("node").create(), "put");
await client.put("node").value("works");
const [item] = await change;
// Timers of the package would keep the process alive for 15 seconds.
process.stdout.write(`${item.value}\n`, () => process.exit());
