// keyv: a cache with times to live, on node-redis.
import assert from "node:assert/strict"
import KeyvRedis, { Keyv } from "@keyv/redis"
import { killLeader, url } from "./failover.mjs"

const cache = new Keyv({ store: new KeyvRedis(url), namespace: "pages" })
cache.on("error", error => { throw error })
await cache.set("home", { title: "Home" }, 600_000)
await cache.set("about", "x")
await killLeader()
assert.deepEqual(await cache.get("home"), { title: "Home" })
assert.deepEqual(await cache.get(["about", "missing"]), ["x", undefined])
assert.equal(await cache.has("about"), true)
assert.equal(await cache.delete("about"), true)
assert.equal(await cache.get("about"), undefined)
await cache.clear()
assert.equal(await cache.get("home"), undefined)
process.exit(0)
