// What programs do with ioredis. Arguments: `single` or `cluster`, and the ports of all nodes.
// With `encrypted`, the directory with the certificates comes before the ports.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");

async function single(ports) {
  for (const port of ports) {
    for (const protocol of [2, 3]) {
      const client = new Redis({ port, protocol, connectionName: "shop", maxRetriesPerRequest: 1 });
      const key = `ioredis:${port}:${protocol}`;
      assert.equal(await client.set(key, "one", "PX", 100000), "OK");
      assert.equal(await client.getBuffer(key).then(String), "one");
      assert.deepEqual(await client.mget(key, "absent"), ["one", null]);
      assert.deepEqual(await client.multi().append(key, "!").get(key).exec(), [[null, 4], [null, "one!"]]);
      assert.deepEqual(await client.pipeline().incr(key + "n").decr(key + "n").exec(), [[null, 1], [null, 0]]);
      assert.equal(await client.client("GETNAME"), "shop");
      assert.equal(await client.eval("return ARGV[1]", 1, key, "a"), "a");
      await assert.rejects(client.incr(key), /value is not an integer/);
      const seen = [];
      for await (const keys of client.scanStream({ match: key + "*" })) seen.push(...keys);
      assert.deepEqual(seen.sort(), [key, key + "n"]);
      assert.equal(await client.quit(), "OK");
    }
  }
}

async function cluster(ports) {
  for (const scaleReads of ["master", "slave"]) {
    const nodes = ports.map((port) => ({ host: "127.0.0.1", port }));
    const client = new Redis.Cluster(nodes.slice(-1), { scaleReads });
    const keys = Array.from({ length: 8 }, (_, number) => `ioredis:${scaleReads}:${number}`);
    await Promise.all(keys.map((key) => client.set(key, key)));
    assert.equal(client.nodes("master").length, 1);
    assert.equal(client.nodes("slave").length, ports.length - 1);
    // Followers may be a moment behind.
    await client.nodes("master")[0].wait(ports.length - 1, 10000);
    for (const key of keys) assert.ok([key, null].includes(await client.get(key)));
    assert.equal(await client.nodes("master")[0].get(keys[0]), keys[0]);
    await client.quit();
  }
}

async function encrypted(files, ports) {
  const [ca, cert, key] = ["authority.pem", "client.pem", "client.key"].map((name) => readFileSync(`${files}/${name}`));
  const tls = { ca, cert, key };
  const host = "127.0.0.1";
  const once = { maxRetriesPerRequest: 0, retryStrategy: null };
  const port = ports[0];
  const url = `rediss://:secret@${host}:${port}/0`;
  for (const client of [
    new Redis(url, { tls }),
    new Redis(`rediss://default:secret@${host}:${port}`, { tls }),
    new Redis({ host, port, password: "secret", tls }),
    new Redis({ host, port, username: "default", password: "secret", tls: { ...tls, rejectUnauthorized: false } }),
  ]) {
    assert.equal(await client.set("ioredis", "x".repeat(100_000)), "OK");
    assert.equal((await client.get("ioredis")).length, 100_000);
    await client.quit();
  }
  for (const [address, options, expected] of [
    [`rediss://:wrong@${host}:${port}`, { tls }, /WRONGPASS/],
    [`rediss://${host}:${port}`, { tls }, /NOAUTH/],
    [url, { tls: { cert, key } }, /self-signed certificate|unable to (verify|get)/],
    [url, { tls: { ca } }, /certificate required/],
    [`redis://:secret@${host}:${port}`, {}, /Unknown RESP type/],
  ]) {
    const client = new Redis(address, { ...options, ...once });
    const seen = [];
    client.on("error", (error) => seen.push(String(error)));
    await client.get("ioredis").then(() => assert.fail("no error"), (error) => seen.push(String(error)));
    assert.match(seen.join("\n"), expected);
    client.disconnect();
  }
  const options = { redisOptions: { password: "secret", tls } };
  const client = new Redis.Cluster([{ host, port: ports[0] }], options);
  assert.equal(await client.set("ioredis", "y"), "OK");
  assert.equal(client.nodes("all").length, ports.length);
  await client.quit();
}

const [mode, ...rest] = process.argv.slice(2);
const files = mode === "encrypted" ? [rest.shift()] : [];
({ single, cluster, encrypted })[mode](...files, rest.map(Number)).catch((error) => {
  console.error(error);
  process.exit(1);
});
