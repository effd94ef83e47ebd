// The Node client of TestClientsGiveTheSameGuarantees, which describes the roles.
import { once } from 'node:events'
import { appendFileSync, existsSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { Client, Lost, Stopped } from '../../../../../../sdk/node/muster.mjs'

const role = process.argv[2]
const client = new Client()
client.stopOnSignal()

/** @param {unknown} line */
const note = (line) => appendFileSync(`node.${role}`, `${line}\n`)

if (role === 'work') {
  await client.work('apps/mail-node', async (item) => {
    note(`start ${item.value}`)
    if (existsSync('down')) throw new Error('down')
    while (existsSync('busy')) await sleep(100)
    // A stop must not end these waits.
    if ((await client.watch('apps/limit').next()).done) return
    await client.lock('apps/done', () => note(`done ${item.value}`))
  })
} else if (role === 'subscribe') {
  await client.subscribe(
    'bulletins',
    async ({ seq, value }) => {
      note(`got ${seq}`)
      while (existsSync(value)) await sleep(100)
    },
    { cursor: 'node' },
  )
} else if (role === 'lock') {
  while (!client.stopped.aborted) {
    try {
      await client.lock('apps/lock-node', async (hold) => {
        globalThis.gc?.() // this would release a lock that an unread response holds
        for (let i = 0; i < 5; i++) {
          hold.check()
          note(hold.revision)
          await sleep(200)
        }
      })
    } catch (error) {
      if (!(error instanceof Lost || error instanceof Stopped)) throw error
    }
  }
} else if (role === 'watch') {
  for await (const setting of client.watch('apps/limit')) note(`value ${setting.value}`)
} else if (role === 'serve') {
  const deregister = await client.register('app', 'nodejs', '10.0.0.12', 8004)
  note(`found ${(await client.lookup('web'))[0]}`)
  await once(client.stopped, 'abort')
  await deregister()
}
