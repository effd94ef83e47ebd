// Usage: reader.mjs KEY. Prints each value that it applies. It crashes on 13, and hangs on 99.
import { setImmediate } from 'node:timers/promises'
import { Client } from '../../../../../../sdk/node/muster.mjs'

const client = new Client()
client.stopOnSignal()
await client.config(process.argv[2], async (data) => {
  await setImmediate()
  const rate = JSON.parse(String(data))
  console.log(`rate ${rate}`)
  if (rate === 13) process.exit(1)
  if (rate === 99) await new Promise(() => {})
})
