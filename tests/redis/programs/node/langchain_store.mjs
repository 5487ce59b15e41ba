// LangChain.js: a vector store, on the node-redis 4 that it brings. The embeddings are made up.
import assert from "node:assert/strict"
import { createRequire } from "node:module"
import { crc32 } from "node:zlib"
import { RedisVectorStore } from "@langchain/redis"
import { killLeader, url } from "./failover.mjs"

const { createClient } = createRequire(import.meta.resolve("@langchain/redis"))("redis")

/** Counts the words, so texts with the same words are near. */
function embed(text) {
  const vector = new Array(256).fill(0)
  for (const word of text.split(" ")) vector[crc32(word) % vector.length] += 1
  return vector
}

const embeddings = { embedQuery: async text => embed(text), embedDocuments: async texts => texts.map(embed) }
const redisClient = await createClient({ url }).connect()
const open = () => new RedisVectorStore(embeddings, { redisClient, indexName: "langchain_notes" })
const texts = async (query, filter) => (await open().similaritySearch(query, 2, filter)).map(found => found.pageContent)

await open().addDocuments([
  { pageContent: "green tea", metadata: { topic: "drink" } },
  { pageContent: "fast trains", metadata: { topic: "travel" } },
])
await killLeader()

// The store names a new key by the count of documents in FT.INFO.
await open().addDocuments([{ pageContent: "black tea with milk", metadata: { topic: "drink" } }])
assert.deepEqual(await texts("green tea"), ["green tea", "black tea with milk"])
// The store escapes its metadata into one word.
assert.deepEqual(await texts("tea", "*travel*"), ["fast trains"])
assert.deepEqual((await open().similaritySearch("trains", 1))[0].metadata, { topic: "travel" })

await open().delete({ deleteAll: true })
assert.equal(await open().checkIndexExists(), false)
assert.deepEqual(await redisClient.keys("doc:langchain_notes:*"), [])
process.exit(0)
