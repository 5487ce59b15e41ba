// connect-redis with express-session: a user stays logged in when the leader dies.
import assert from "node:assert/strict"
import { RedisStore } from "connect-redis"
import express from "express"
import session from "express-session"
import { createClient } from "redis"
import { killLeader, url } from "./failover.mjs"

const client = createClient({ url })
await client.connect()
const store = new RedisStore({ client, prefix: "express:" })
const app = express()
app.use(session({ store, resave: false, saveUninitialized: false, secret: "test", cookie: { maxAge: 600_000 } }))
app.get("/login/:name", (request, response) => {
  request.session.name = request.params.name
  response.send("welcome")
})
app.get("/", (request, response) => response.send(request.session.name ?? "nobody"))
const server = app.listen(0, "127.0.0.1")
await new Promise(resolve => server.once("listening", resolve))
const address = `http://127.0.0.1:${server.address().port}`

const cookie = (await fetch(`${address}/login/ada`)).headers.get("set-cookie").split(";")[0]
const home = async headers => (await fetch(address, { headers })).text()
assert.equal(await home({ cookie }), "ada")
await killLeader()
assert.equal(await home({ cookie }), "ada")
assert.equal(await home({}), "nobody")
assert.equal(await new Promise((resolve, reject) => store.length((error, n) => (error ? reject(error) : resolve(n)))), 1)
process.exit(0)
