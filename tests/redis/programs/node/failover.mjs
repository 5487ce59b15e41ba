// What the programs share.
import { createInterface } from "node:readline"

export const url = process.env.KV_URL
export const [followerUrl, leaderUrl] = process.env.KV_OTHER_URLS.split(" ")

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()

/** Returns when the leader has been killed and there is another one. */
export async function killLeader() {
  console.log("kill the leader")
  await lines.next()
}

/** The status codes of so many requests at once. */
export function statuses(address, count) {
  return Promise.all(Array.from({ length: count }, async () => (await fetch(address)).status))
}
