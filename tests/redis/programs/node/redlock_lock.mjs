// redlock with ioredis: one holder at a time, while the leader dies.
import assert from "node:assert/strict"
import { Redis } from "ioredis"
import Redlock from "redlock"
import { killLeader, url } from "./failover.mjs"

const redlock = new Redlock([new Redis(url)], { retryCount: -1, retryDelay: 10, retryJitter: 10 })
let holders = 0
async function hold(number) {
  for (let round = 0; round < 8; round++) {
    const lock = await redlock.lock("locks:account", 30_000)
    assert.equal(++holders, 1)
    await new Promise(resolve => setTimeout(resolve, 2))
    if (number === 0 && round === 3) await killLeader()
    await lock.extend(30_000)
    holders--
    await lock.unlock()
  }
}
await Promise.all(Array.from({ length: 6 }, (_, number) => hold(number)))
process.exit(0)
