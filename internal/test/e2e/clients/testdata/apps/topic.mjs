// The program of the tests in topics_linux_test.go: publish VALUE..., or subscribe CURSOR.
import { Client, MusterError, UnknownOutcome } from '../../../../../../sdk/node/muster.mjs'

const [role, ...args] = process.argv.slice(2)
const client = new Client()
client.stopOnSignal()

/** @param {import('../../../../../../sdk/node/muster.mjs').Message} message */
async function handle({ seq, value }) {
  if (String(value) === 'fail') throw new MusterError(503, 'the handler failed')
  if (String(value) === 'seek') await client.seek('news', args[0], (await client.skip('news', args[0], seq)) + 2)
  if (String(value) === 'stop') {
    client.stop()
    await client.publish('replies', "a stop does not end the handler's calls")
    if ((await client.watch('any').next()).done) return
  }
  console.log(`got ${seq} ${value.toString('hex', 0, 8)} ${value.length}`)
}

if (role === 'subscribe') {
  await client.subscribe('news', handle, {
    cursor: args[0],
    oldest: Boolean(args[0]), // the cursor takes precedence
    onGap: (missed) => console.log(`gap ${missed}`),
  })
} else {
  for (const value of args) {
    try {
      console.log(`published ${await client.publish('news', value, { maxCount: 2, maxBytes: 1 << 20, maxAge: 3600.5 })}`)
    } catch (error) {
      if (!(error instanceof UnknownOutcome)) throw error
      console.log(`unknown ${value} ${Number(error.transient)}`)
    }
  }
}
