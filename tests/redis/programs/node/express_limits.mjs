// rate-limit-redis with express-rate-limit: as many requests pass as are allowed.
import assert from "node:assert/strict"
import express from "express"
import { rateLimit } from "express-rate-limit"
import { RedisStore } from "rate-limit-redis"
import { createClient } from "redis"
import { killLeader, statuses, url } from "./failover.mjs"

const client = createClient({ url })
await client.connect()
const sendCommand = (...words) => client.sendCommand(words)
const app = express()
app.use(rateLimit({ windowMs: 3_600_000, limit: 30, store: new RedisStore({ sendCommand }) }))
app.get("/", (_, response) => response.send("passed"))
const server = app.listen(0, "127.0.0.1")
await new Promise(resolve => server.once("listening", resolve))
const address = `http://127.0.0.1:${server.address().port}`

const codes = await statuses(address, 80)
assert.deepEqual([200, 429].map(code => codes.filter(one => one === code).length), [30, 50])
await killLeader()
assert.deepEqual(new Set(await statuses(address, 5)), new Set([429]))
process.exit(0)
