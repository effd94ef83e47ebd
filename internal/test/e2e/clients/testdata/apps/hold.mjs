// Usage: hold.mjs NAME PORT lease|check [CA]. Holds a registration and a lock until a signal.
import { once } from 'node:events'
import { Client } from '../../../../../../sdk/node/muster.mjs'

const [name, port, mode, ca] = process.argv.slice(2)
const { ID = 'one', TTL = 300 } = process.env
const client = new Client({ ca })
client.stopOnSignal()

async function hold() {
  console.log('holding')
  await once(client.stopped, 'abort')
}

const deregister = await client.register(name, ID, '127.0.0.1', Number(port), { check: mode === 'check', drainDelay: 0, ttl: 300 })
await client.lock(name + port, hold, { ttl: Number(TTL) })
await deregister()
