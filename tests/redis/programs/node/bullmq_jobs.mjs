// BullMQ: priorities, retries, delays, flows, events and the list of workers.
import assert from "node:assert/strict"
import { once } from "node:events"
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq"
import { followerUrl, killLeader, leaderUrl, url } from "./failover.mjs"

const on = url => ({ connection: { url } })
const queue = new Queue("bullmq", on(url))
const events = new QueueEvents("bullmq", { ...on(url), lastEventId: "0" })
const completed = []
events.on("completed", ({ returnvalue }) => completed.push(returnvalue))
const resultOf = async job => (await job).waitUntilFinished(events, 30_000)

async function work(job) {
  if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((a, b) => a + b)
  if (job.name === "flaky" && job.attemptsMade < 2) throw new Error("not yet")
  return job.data.number ** 2
}

const ranked = await queue.addBulk([3, 1, 2].map(number => ({ name: "square", data: { number }, opts: { priority: number } })))
new Worker("bullmq", work, { ...on(followerUrl), name: "follower" })
await Promise.all(ranked.map(resultOf))
while (completed.length < 3) await once(events, "completed")
assert.deepEqual(completed, [1, 4, 9])
// By default, CLIENT LIST shows the clients of one node.
const workers = await new Queue("bullmq", on(followerUrl)).getWorkers()
assert.deepEqual(workers.map(worker => worker.rawname.split(":").at(-1)), ["follower"])

const second = new Worker("bullmq", work, { ...on(leaderUrl), concurrency: 4 })
const numbers = [...Array(20).keys()]
const squares = await Promise.all(numbers.map(number => resultOf(queue.add("square", { number }))))
assert.deepEqual(squares, numbers.map(number => number ** 2))

assert.equal(await resultOf(queue.add("flaky", { number: 4 }, { attempts: 3, backoff: { type: "fixed", delay: 100 } })), 16)
await assert.rejects(resultOf(queue.add("flaky", { number: 4 }, { attempts: 2 })), /not yet/)

const children = [2, 3].map(number => ({ name: "square", queueName: "bullmq", data: { number } }))
const flow = await new FlowProducer(on(url)).add({ name: "sum", queueName: "bullmq", children })
assert.equal(await resultOf(flow.job), 13)

await second.close()
const delayed = await queue.add("square", { number: 5 }, { delay: 2000 })
assert.equal(await delayed.getState(), "delayed")
await killLeader()
assert.equal(await resultOf(delayed), 25)
assert.ok((await queue.getJob(delayed.id)).processedOn >= delayed.timestamp + 2000)
assert.deepEqual(await queue.getJobCounts("completed", "failed", "active"), { completed: 28, failed: 1, active: 0 })
process.exit(0)
