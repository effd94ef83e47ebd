// Usage: exits.mjs KEY. Ends as the value that it applies says: catch (like stop), exit, fail, stop or throw.
import { setTimeout } from 'node:timers/promises'
import { Client } from '../../../../../../sdk/node/muster.mjs'

const client = new Client()
const value = await new Promise((resolve) => {
  void client.config(process.argv[2], (data) => /catch|exit|fail|stop|throw/.test(String(data)) && resolve(String(data)))
})
if (value === 'exit') process.exit(0)
if (value === 'fail') process.exit(1)
client.stop()
await setTimeout(300) // the reader stops before the outcome is known
if (value === 'throw') throw new Error('crashed')
