// Socket.IO's Redis adapter: two servers on different nodes share broadcasts, rooms and their lists of sockets.
import assert from "node:assert/strict"
import { once } from "node:events"
import { createServer } from "node:http"
import { createAdapter } from "@socket.io/redis-adapter"
import { Redis } from "ioredis"
import { Server } from "socket.io"
import { io } from "socket.io-client"
import { followerUrl, killLeader, url } from "./failover.mjs"

/** A server that uses the node at `url`, and its one client. */
async function start(url, name) {
  const [publisher, subscriber] = [new Redis(url), new Redis(url)]
  const http = createServer().listen(0, "127.0.0.1")
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) })
  server.on("connection", socket => {
    socket.data.name = name
    socket.join(name)
  })
  // The reply to PING follows those to the adapter's subscriptions.
  await Promise.all([once(http, "listening"), subscriber.ping()])
  const client = io(`http://127.0.0.1:${http.address().port}`)
  client.on("name?", reply => reply(name))
  await next(client, "connect")
  return { server, client }
}
const next = (client, event) => new Promise(resolve => client.once(event, resolve))

const ada = await start(url, "ada")
const bob = await start(followerUrl, "bob")

async function check(text) {
  for (const { server } of [ada, bob]) {
    assert.deepEqual((await server.fetchSockets()).map(socket => socket.data.name).sort(), ["ada", "bob"])
    assert.deepEqual((await server.timeout(10_000).emitWithAck("name?")).sort(), ["ada", "bob"])
  }
  const received = Promise.all([next(ada.client, "news"), next(bob.client, "news")])
  ada.server.to("bob").emit("news", `${text} for bob`)
  ada.server.emit("news", text)
  assert.deepEqual(await received, [text, `${text} for bob`])
  assert.deepEqual((await ada.server.in("bob").fetchSockets()).map(socket => socket.id), [bob.client.id])
}
await check("before")
await killLeader()
await check("after")
process.exit(0)
