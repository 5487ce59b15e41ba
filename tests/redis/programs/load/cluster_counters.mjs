// ioredis' cluster client and BullMQ for proxied_shards.py. Every reply and every message must be the next number, and
// every job must run once.
import assert from "node:assert/strict"
import { setTimeout as sleep } from "node:timers/promises"
import { Queue, Worker } from "bullmq"
import { Cluster } from "ioredis"

const { KV_PORT, KV_PASSWORD, KV_FIXED_TAGS, KV_MOVING_TAGS } = process.env
const fixedTags = KV_FIXED_TAGS.split(" ").filter(Boolean)
const tags = [...fixedTags, ...KV_MOVING_TAGS.split(" ")]
const PAUSE_MS = 20
let isOver = false

const watched = emitter => emitter.on("error", error => assert.fail(error))
const connect = (options = {}, redisOptions = {}) =>
  watched(new Cluster([{ host: "127.0.0.1", port: KV_PORT }], { ...options, redisOptions: { password: KV_PASSWORD, ...redisOptions } }))
const last = replies => replies.map(([error, reply]) => (assert.ifError(error), reply)).at(-1)

const increments = {
  commands: (client, key) => client.incr(key),
  pipelines: async (client, key) => last(await client.pipeline().get(key).incr(key).exec()),
  transactions: async (client, key) => last(await client.multi().get(key).incr(key).exec()),
  scripts: (client, key) => client.eval("return redis.call('INCR', KEYS[1])", 1, key),
}

async function count([name, increment]) {
  const client = connect()
  let number = 0
  while (!isOver) {
    number++
    const replies = await Promise.all(tags.map(tag => increment(client, `{${tag}}node:${name}`)))
    assert.deepEqual(replies, tags.map(() => number), `${name}: ${replies} instead of ${number}`)
    await sleep(PAUSE_MS)
  }
  return `${(number * tags.length).toLocaleString("en")} in ${name}`
}

async function listen(tag) {
  const [client, subscriber, channel] = [connect(), connect({ shardedSubscribers: true }), `{${tag}}node:news`]
  let [sentCount, receivedCount] = [0, 0]
  subscriber.on("smessage", (_, text) => assert.equal(Number(text), receivedCount++))
  await subscriber.ping()
  await subscriber.ssubscribe(channel)

  while (!isOver || receivedCount < sentCount) {
    if (!isOver) await client.spublish(channel, sentCount++)
    await sleep(PAUSE_MS)
  }
  return `${sentCount.toLocaleString("en")} messages`
}

async function runJobs() {
  // BullMQ demands this setting of a connection that it is given.
  const options = () => ({ connection: connect({}, { maxRetriesPerRequest: null }), prefix: "{jobs}" })
  // An earlier run has left its completed jobs.
  const name = `mail${process.pid}`
  const queue = watched(new Queue(name, options()))
  const ran = []
  for (let count = 0; count < 2; count++) watched(new Worker(name, async ({ data }) => void ran.push(data), options()))

  const added = []
  while (!isOver) {
    await queue.add("send", added.length)
    added.push(added.length)
    await sleep(PAUSE_MS)
  }
  while ((await queue.getCompletedCount()) < added.length) await sleep(100)
  assert.deepEqual(ran.sort((a, b) => a - b), added)
  return `${added.length.toLocaleString("en")} jobs`
}

const tasks = Promise.all([...Object.entries(increments).map(count), ...fixedTags.map(listen), runJobs()])
process.stdin.on("end", () => (isOver = true)).resume()
console.log("started")
console.log((await tasks).join(", "))
process.exit(0)
