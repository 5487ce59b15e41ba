// Redis OM for Node: repositories of JSON documents and of hashes, on the node-redis 4 that it brings.
import assert from "node:assert/strict"
import { createRequire } from "node:module"
import { EntityId, Repository, Schema } from "redis-om"
import { killLeader, url } from "./failover.mjs"

const { createClient } = createRequire(import.meta.resolve("redis-om"))("redis")

const FIELDS = {
  artist: { type: "string" },
  title: { type: "text" },
  year: { type: "number", sortable: true },
  genres: { type: "string[]" },
  isLive: { type: "boolean" },
  bought: { type: "date" },
  studio: { type: "point" },
}
const ALBUMS = [
  { artist: "A-Side", title: "Running Rivers", year: 1999, genres: ["folk", "jazz"], isLive: false, bought: new Date("2020-01-01"),
    studio: { longitude: 2.35, latitude: 48.86 } },
  { artist: "A-Side", title: "The River at Night", year: 2005, genres: ["jazz"], isLive: true, bought: new Date("2024-01-01") },
  { artist: "Others", title: "Dry Land", year: 2001, genres: ["rock"], isLive: false },
]

const client = await createClient({ url }).connect()
const repositories = ["JSON", "HASH"].map(dataStructure => new Repository(new Schema(`album${dataStructure}`, FIELDS, { dataStructure }), client))
for (const albums of repositories) {
  await albums.createIndex()
  for (const album of ALBUMS) await albums.save(album)
}
await killLeader()

for (const albums of repositories) {
  // A later process finds the index unchanged.
  await albums.createIndex()
  const years = async search => (await search.sortDescending("year").return.all()).map(album => album.year)
  assert.deepEqual(await years(albums.search()), [2005, 2001, 1999])
  assert.deepEqual(await years(albums.search().where("artist").equals("A-Side").and("isLive").false()), [1999])
  assert.deepEqual(await years(albums.search().where("title").matches("rivers")), [2005, 1999])
  assert.deepEqual(await years(albums.search().where("genres").containsOneOf("folk", "rock")), [2001, 1999])
  assert.deepEqual(await years(albums.search().where("bought").after("2022-01-01")), [2005])
  assert.deepEqual(await years(albums.search().where("studio").inRadius(circle => circle.origin(2.3, 48.9).radius(10).kilometers)), [1999])

  const oldest = await albums.search().return.min("year")
  assert.deepEqual(oldest.genres, ["folk", "jazz"])
  await albums.save({ ...oldest, year: 2010 })
  assert.deepEqual(await years(albums.search().where("year").between(2002, 2020)), [2010, 2005])
  await albums.remove(oldest[EntityId])
  assert.equal(await albums.search().return.count(), 2)
  await albums.dropIndex()
}
process.exit(0)
