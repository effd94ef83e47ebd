// Reading a topic's messages and a queue's items.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { base64, until } from './support/cluster.js'
import { setUp } from './support/tab.js'

const range = (length) => Array.from({ length }, (_, i) => i + 1)

async function prepare(cluster) {
  await cluster.ctl('topic', 'publish', '/shop/orders', ...range(25).map((n) => `{"order":${n}}`))
  await cluster.ctl('topic', 'subscribe', '/shop/orders', '--cursor=billing', '--count=1')
  await cluster.ctl('topic', 'publish', '/shop/files', `${'订'.repeat(10_000)}end`)
  await fetch(`${cluster.url}/v1/topics/%2Fshop%2Ffiles`, { method: 'POST', body: Uint8Array.of(0xff, 0, 0x41) })

  await cluster.ctl('queue', 'put', '/shop/mail', 'bounced')
  const { id, lease } = await cluster.call('/v1/queues/%2Fshop%2Fmail/claim', {})
  await cluster.call(`/v1/queues/%2Fshop%2Fmail/items/${id}/nack?lease=${lease}&delay=1h&reason=mailbox+full`, {})
  await cluster.ctl('queue', 'put', '/shop/mail', ...range(21).map((n) => `letter ${n}`))
  await cluster.ctl('queue', 'put', '/shop/mail', 'urgent', '--priority=5')

  await cluster.ctl('topic', 'publish', '/hr/salaries', 'secret')
  await cluster.ctl('queue', 'put', '/hr/letters', 'secret')
  await cluster.addUser('ann', 'reader')
  await cluster.call('/v3/auth/role/grant', {
    name: 'reader',
    perm: { permType: 'READ', key: base64('/shop/'), range_end: base64('/shop0') },
  })
  await cluster.turnUsersOn()
}

test('a user who may only read', async (t) => {
  const { cluster, tab } = await setUp(t, { prepare, user: 'ann' })
  const values = () => tab.page.locator('td.mono').allInnerTexts()
  const card = (name) => tab.page.locator('.card', { hasText: name })
  const stored = async () => (await cluster.call('/v3/kv/range', { key: base64('/shop/'), range_end: base64('/shop0') })).kvs
  const before = await stored()

  await t.test("pages through a topic's messages, newest first", async () => {
    await tab.visit('topics')
    await tab.press('View messages', card('/shop/orders'))
    await tab.sees('25 in all')
    const orders = range(25).map((n) => `{"order":${26 - n}}`)
    assert.deepEqual(await values(), orders.slice(0, 20))
    await tab.press('Next')
    await tab.sees('{"order":1}')
    assert.deepEqual(await values(), orders.slice(20))
    await tab.press('Details')
    await tab.sees('"order": 5')
    await tab.keys('Escape')
  })

  await t.test('sees binary values, and can open the whole of a long one', async () => {
    await tab.visit('topics', { topic: '/shop/files' })
    await until(async () => (await values()).length === 2)
    assert.deepEqual(await values(), ['\\xff\\x00A', `${'订'.repeat(100)}…`])
    await tab.press('Details', tab.page.getByRole('row').last())
    await tab.sees('Only the first 4 KiB of 29.3 KiB are shown.')
    await tab.press('Open the whole value')
    await tab.sees(/订end$/)
  })

  await t.test("sees a queue's items in delivery order, and why one is delayed", async () => {
    await tab.visit('queues')
    await tab.press('View items')
    await tab.sees('22 in all')
    assert.deepEqual(await values(), ['urgent', ...range(19).map((n) => `letter ${n}`)])
    await tab.press('Next')
    await tab.sees('letter 21')
    const copy = tab.front.getByRole('button', { name: 'Copy as muster ctl' })
    assert.match(await copy.getAttribute('title'), /queue peek \S+ --all/)
    await tab.press('Delayed 1')
    await tab.sees('bounced')
    assert.match(await tab.page.getByRole('row').last().innerText(), /^bounced\s+mailbox full\s+(59|60) min\s+1\s/)
  })

  await t.test('has consumed nothing and moved no cursor', async () => assert.deepEqual(await stored(), before))

  await t.test('is told which permission is missing', async () => {
    for (const [page, params] of Object.entries({ topics: { topic: '/hr/salaries' }, queues: { queue: '/hr/letters' } })) {
      await tab.visit(page, params)
      await tab.sees(`ask root for a role that may read ${params.topic ?? params.queue}/`, tab.page.getByRole('alert'))
      assert.doesNotMatch(await tab.front.innerText(), /secret|retains no|No item/)
    }
  })
})
