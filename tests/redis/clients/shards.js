// What programs do with ioredis and node-redis on three shards. The argument is the port of any node.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { createCluster } = require("redis");

const node = { host: "127.0.0.1", port: Number(process.argv[2]) };
const keys = Array.from({ length: 30 }, (_, number) => `node:${number}`);

async function ioredis() {
  const [client, subscriber] = [new Redis.Cluster([node]), new Redis.Cluster([node], { shardedSubscribers: true })];
  await Promise.all(keys.map((key) => client.set(key, key)));
  assert.equal(client.nodes("master").length, 3);
  client.defineCommand("read", { numberOfKeys: 1, lua: "return redis.call('GET', KEYS[1])" });
  assert.deepEqual(await Promise.all(keys.map((key) => client.read(key))), keys);
  assert.deepEqual(await client.multi().set("{cart}:a", 1).incr("{cart}:a").exec(), [[null, "OK"], [null, 2]]);

  await subscriber.ping();
  await subscriber.ssubscribe("a");
  const received = new Promise((resolve) => subscriber.once("smessage", (_, text) => resolve(text)));
  await client.spublish("a", "sharded");
  assert.equal(await received, "sharded");
  [client, subscriber].forEach((each) => each.disconnect());
}

async function nodeRedis() {
  const client = createCluster({ rootNodes: [{ socket: node }] });
  client.on("error", (error) => assert.fail(error));
  await client.connect();
  assert.equal(client.masters.length, 3);
  assert.deepEqual(await Promise.all(keys.map((key) => client.get(key))), keys);
  assert.deepEqual(await client.multi().incr("{cart}:a").incr("{cart}:a").exec(), [3, 4]);

  let deliver;
  const received = new Promise((resolve) => (deliver = resolve));
  await client.subscribe("node-redis", deliver);
  await client.publish("node-redis", "plain");
  assert.equal(await received, "plain");
  client.destroy();
}

setTimeout(() => assert.fail("a reply or a message is missing"), 60_000);
ioredis()
  .then(nodeRedis)
  .then(() => process.exit(0))
  .catch((error) => {
    console.error(error);
    process.exit(1);
  });
