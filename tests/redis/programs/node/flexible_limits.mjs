// rate-limiter-flexible with ioredis: points are counted once each.
import assert from "node:assert/strict"
import { Redis } from "ioredis"
import { RateLimiterRedis } from "rate-limiter-flexible"
import { killLeader, url } from "./failover.mjs"

const storeClient = new Redis(url)
const limiter = new RateLimiterRedis({ storeClient, points: 25, duration: 3600, blockDuration: 3600 })
const consume = () => limiter.consume("ada").then(() => true, refusal => {
  if (refusal instanceof Error) throw refusal
  return false
})
const passed = (await Promise.all(Array.from({ length: 60 }, consume))).filter(Boolean).length
assert.equal(passed, 25)
await killLeader()
assert.equal(await consume(), false)
assert.ok((await limiter.get("ada")).msBeforeNext > 0)
await limiter.delete("ada")
assert.equal(await consume(), true)
process.exit(0)
