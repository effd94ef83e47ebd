// Usage: crowd.mjs N. Starts N subscriptions, N watches and N waits for a lock.
import { Client } from '../../../../../../sdk/node/muster.mjs'

const client = new Client()
/** @param {string} key */
async function watch(key) {
  for await (const setting of client.watch(key)) void setting
}
for (let i = 0; i < Number(process.argv[2]); i++) {
  void client.subscribe(`topic${i}`, console.log)
  void watch(`key${i}`)
  void client.lock(`lock${i}`, () => {})
}
