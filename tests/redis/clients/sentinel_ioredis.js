// ioredis as a Sentinel client. Arguments: the ports of all nodes.

const assert = require("node:assert/strict");
const { createInterface } = require("node:readline");
const Redis = require("ioredis");

async function main() {
  const sentinels = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
  const options = { sentinels, name: "shop", maxRetriesPerRequest: null };
  const master = new Redis({ ...options, failoverDetector: true });
  const replica = new Redis({ ...options, role: "slave" });
  // They report each connection that is lost.
  for (const client of [master, replica]) client.on("error", () => {});
  for await (const _ of createInterface({ input: process.stdin })) {
    const count = await master.incr("ioredis");
    assert.equal(Number(await replica.get("ioredis")), count);
    console.log(count, /tcp_port:(\d+)/.exec(await master.info("server"))[1]);
  }
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
