// BullMQ on three shards: every job completes exactly once while the queue's slot moves.
import assert from "node:assert/strict"
import { execFile } from "node:child_process"
import { setTimeout as sleep } from "node:timers/promises"
import { promisify } from "node:util"
import { Queue, QueueEvents, Worker } from "bullmq"
import { Cluster } from "ioredis"
import { url } from "./failover.mjs"

const [ROUNDS, JOBS_PER_ROUND] = [6, 400]
const { host, hostname, port } = new URL(url)
const connect = () => new Cluster([{ host: hostname, port }], { redisOptions: { maxRetriesPerRequest: null } })
const options = () => ({ connection: connect(), prefix: "{jobs}" })
const run = promisify(execFile)
const errors = []
const watched = emitter => emitter.on("error", error => errors.push(error.message))

const [processed, completed] = [[], []]
const queue = watched(new Queue("mail", options()))
const events = watched(new QueueEvents("mail", { ...options(), lastEventId: "0" }))
events.on("completed", ({ returnvalue }) => completed.push(returnvalue))

async function work({ data, timestamp }) {
  processed.push(data.number)
  assert.ok(Date.now() >= timestamp + data.delay)
  await sleep(5)
  return data.number
}
for (let count = 0; count < 3; count++) watched(new Worker("mail", work, { ...options(), concurrency: 4 }))

async function produce(numbers) {
  for (const number of numbers) {
    const delay = number % 5 ? 0 : 1500
    await queue.add("send", { number, delay }, { delay })
  }
}

// The slot begins on the second shard.
const slot = await connect().cluster("KEYSLOT", "{jobs}")
async function move(round) {
  const words = ["shard", "move", slot, "--to", (round % 3) + 1, "--addr", host]
  const { stdout } = await run(process.env.KV_NODE_BINARY, words)
  assert.match(stdout, /moved \d+ to shard/)
  console.log(stdout.trim().split("\n").at(-1))
}

const numbers = [...Array(ROUNDS * JOBS_PER_ROUND).keys()]
for (let round = 0; round < ROUNDS; round++) {
  await Promise.all([produce(numbers.slice(round * JOBS_PER_ROUND, (round + 1) * JOBS_PER_ROUND)), move(round)])
}
while (completed.length < numbers.length && !(await queue.getFailedCount())) await sleep(100)

// Idle workers block, and must follow the slot too.
await move(ROUNDS)
numbers.push(numbers.length)
await (await queue.add("send", { number: numbers.at(-1), delay: 0 })).waitUntilFinished(events, 30_000)

const sorted = list => [...list].sort((a, b) => a - b)
assert.deepEqual(sorted(processed), numbers)
assert.deepEqual(sorted(completed), numbers)
const counts = await queue.getJobCounts("completed", "failed", "active", "delayed")
assert.deepEqual(counts, { completed: numbers.length, failed: 0, active: 0, delayed: 0 })
assert.deepEqual(errors, [])
process.exit(0)
