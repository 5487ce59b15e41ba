// What programs do with node-redis. Arguments: `single` or `cluster`, and the ports of all nodes.
// With `encrypted`, the directory with the certificates comes before the ports.

const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { createClient, createCluster } = require("redis");

async function single(ports) {
  for (const port of ports) {
    for (const RESP of [2, 3]) {
      const client = createClient({ socket: { port }, RESP, name: "shop" });
      client.on("error", (error) => assert.fail(error));
      await client.connect();
      const key = `node-redis:${port}:${RESP}`;
      assert.equal(await client.set(key, "one", { expiration: { type: "EX", value: 100 } }), "OK");
      assert.deepEqual(await client.mGet([key, "absent"]), ["one", null]);
      assert.deepEqual(await client.multi().append(key, "!").get(key).exec(), [4, "one!"]);
      assert.equal(await client.clientGetName(), "shop");
      assert.equal((await client.clientInfo()).name, "shop");
      assert.equal((await client.configGet("databases")).databases, "16");
      assert.match(await client.info("replication"), /^role:(master|slave)\r$/m);
      const seen = [];
      for await (const keys of client.scanIterator({ MATCH: key + "*" })) seen.push(...keys);
      assert.deepEqual(seen, [key]);
      await client.close();
    }
  }
}

async function cluster(ports) {
  for (const useReplicas of [false, true]) {
    const rootNodes = [{ socket: { host: "127.0.0.1", port: ports.at(-1) } }];
    const client = createCluster({ rootNodes, useReplicas });
    client.on("error", (error) => assert.fail(error));
    await client.connect();
    assert.equal(client.masters.length, 1);
    assert.equal(client.replicas.length, useReplicas ? ports.length - 1 : 0);
    const keys = Array.from({ length: 8 }, (_, number) => `node-redis:${useReplicas}:${number}`);
    await Promise.all(keys.map((key) => client.set(key, key)));
    // Followers may be a moment behind.
    for (const key of keys) assert.ok((useReplicas ? [key, null] : [key]).includes(await client.get(key)));
    await client.close();
  }
}

async function encrypted(files, ports) {
  const [ca, cert, key] = ["authority.pem", "client.pem", "client.key"].map((name) => readFileSync(`${files}/${name}`));
  const tls = { tls: true, ca, cert, key };
  const host = "127.0.0.1";
  const port = ports[0];
  const url = `rediss://:secret@${host}:${port}`;
  for (const options of [
    { url, socket: { ca, cert, key } },
    { url: `rediss://default:secret@${host}:${port}/0`, socket: tls },
    { password: "secret", socket: { host, port, ...tls } },
    { password: "secret", socket: { host, port, ...tls, rejectUnauthorized: false } },
  ]) {
    const client = createClient(options);
    client.on("error", (error) => assert.fail(error));
    await client.connect();
    assert.equal(await client.set("node-redis", "x".repeat(100_000)), "OK");
    assert.equal((await client.get("node-redis")).length, 100_000);
    await client.close();
  }
  for (const [options, expected] of [
    [{ url: `rediss://:wrong@${host}:${port}`, socket: tls }, /WRONGPASS/],
    [{ url: `rediss://${host}:${port}`, socket: tls }, /NOAUTH/],
    [{ url, socket: { cert, key } }, /self-signed certificate|unable to (verify|get)/],
    [{ url, socket: { ca } }, /certificate required/],
    [{ url: `redis://:secret@${host}:${port}` }, /Unknown RESP type/],
  ]) {
    const client = createClient({ ...options, socket: { ...options.socket, reconnectStrategy: false } });
    const seen = [];
    client.on("error", (error) => seen.push(String(error)));
    const asked = client.connect().then(() => client.get("node-redis"));
    await asked.then(() => assert.fail("no error"), (error) => seen.push(String(error)));
    assert.match(seen.join("\n"), expected);
    if (client.isOpen) client.destroy();
  }
  const defaults = { password: "secret", socket: tls };
  const client = createCluster({ rootNodes: [{ url: `rediss://${host}:${ports[0]}` }], defaults });
  client.on("error", (error) => assert.fail(error));
  await client.connect();
  assert.equal(await client.set("node-redis", "y"), "OK");
  await client.close();
}

const [mode, ...rest] = process.argv.slice(2);
const files = mode === "encrypted" ? [rest.shift()] : [];
({ single, cluster, encrypted })[mode](...files, rest.map(Number)).catch((error) => {
  console.error(error);
  process.exit(1);
});
