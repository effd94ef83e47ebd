// Usage: owner.mjs KEY. Reads a setting. It then registers two instances, and removes them when the value is 2.
import { Client } from '../../../../../../sdk/node/muster.mjs'

/** @type {(value?: unknown) => void} */
let finish = () => {}
const done = new Promise((resolve) => (finish = resolve))
const client = new Client()
await client.config(process.argv[2], (data) => String(data) === '2' && finish())
const leased = await client.register('web', 'leased', '127.0.0.1', 1)
const checked = await client.register('web', 'checked', '127.0.0.1', 1, { check: true })
await done
await Promise.all([checked(), leased()])
