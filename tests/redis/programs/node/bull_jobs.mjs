// Bull: results, a retry, a delay, and the global events that its scripts publish.
import assert from "node:assert/strict"
import { once } from "node:events"
import Queue from "bull"
import { followerUrl, killLeader, leaderUrl, url } from "./failover.mjs"

const queue = new Queue("bull", url)
const [, second] = [followerUrl, leaderUrl].map(url => {
  const worker = new Queue("bull", url)
  worker.process(2, async job => {
    if (job.attemptsMade < job.data.failures) throw new Error("not yet")
    return job.data.number ** 2
  })
  return worker
})
const resultOf = async job => (await job).finished()

const numbers = [...Array(20).keys()]
const squares = await Promise.all(numbers.map(number => resultOf(queue.add({ number }))))
assert.deepEqual(squares, numbers.map(number => number ** 2))
assert.equal(await resultOf(queue.add({ number: 4, failures: 2 }, { attempts: 3, backoff: 100 })), 16)
await assert.rejects(resultOf(queue.add({ number: 4, failures: 1 })), /not yet/)

await second.close()
// `finished` also polls, so only this shows that an event arrives.
const event = once(queue, "global:completed")
const delayed = await queue.add({ number: 5 }, { delay: 2000 })
assert.equal(await delayed.getState(), "delayed")
await killLeader()
assert.deepEqual((await event).slice(0, 2), [delayed.id, "25"])
assert.deepEqual(await queue.getJobCounts(), { waiting: 0, active: 0, completed: 22, failed: 1, delayed: 0, paused: 0 })
process.exit(0)
