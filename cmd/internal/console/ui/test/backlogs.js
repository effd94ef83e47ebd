// Canceling and expediting items, pausing queues and moving cursors.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { base64, until } from './support/cluster.js'
import { entry } from './support/incident.js'
import { setUp, Tab } from './support/tab.js'

const mail = '/v1/queues/%2Fshop%2Fmail'

/** Puts an item, and fails it once. */
async function putFailed(cluster, value, query) {
  await cluster.call(`${mail}/items`, value)
  const { id, lease } = await cluster.call(`${mail}/claim`, {})
  await cluster.call(`${mail}/items/${id}/nack?lease=${lease}&reason=mailbox+full&${query}`, {})
}

async function prepare(cluster) {
  await putFailed(cluster, 'bounced', 'delay=1h')
  await putFailed(cluster, 'hopeless', 'permanent=true')
  await cluster.ctl('queue', 'put', '/shop/mail', 'first', 'second', 'third')

  await cluster.ctl('topic', 'publish', '/shop/orders', '1041', '1042', '1043', '1044')
  const subscribe = () => cluster.ctl('topic', 'subscribe', '/shop/orders', '--cursor=eu/billing', '--', 'sh', '-c', 'exit 65')
  await assert.rejects(subscribe)
  await assert.rejects(subscribe)

  await cluster.addUser('ann', 'shop', '/shop/')
  await cluster.addUser('rita', 'reader')
  const perm = { permType: 'READ', key: base64('/shop/'), range_end: base64('/shop0') }
  await cluster.call('/v3/auth/role/grant', { name: 'reader', perm })
  await cluster.turnUsersOn()
}

test('steering queues and topics', async (t) => {
  const { cluster, tab } = await setUp(t, { prepare, user: 'ann' })
  const row = (text) => tab.page.getByRole('row').filter({ hasText: text })
  const nextMessage = async () => (await cluster.call('/v1/inspect/topics')).topics[0].cursors[0].seq + 1

  async function confirm(verb) {
    await tab.press(verb, tab.page.getByRole('dialog'))
    await tab.gone('dialog')
  }

  await t.test('a pause shows its author and reason', async () => {
    await tab.visit('queues')
    await tab.press('Pause queue')
    await tab.type('Reason', 'relay & DNS are down')
    await confirm('Pause queue')
    await tab.sees('This queue is paused.')
    assert.match(await tab.page.locator('.paused').innerText(), /Paused by\s+ann\s.*Reason\s+relay & DNS are down/s)
    assert.deepEqual(await cluster.call(`${mail}/claim?wait=0`, {}), {})
    assert.deepEqual(await tab.violations(), [])
  })

  await t.test('a reader sees the pause and the failure in Chinese, and no action', async (subtest) => {
    const reader = await Tab.open(cluster, { user: 'rita', locale: 'zh-CN' })
    subtest.after(() => reader.close())
    for (const [page, params, text] of [
      ['overview', {}, 'topic skip'],
      ['topics', {}, 'exit status 65'],
      ['queues', {}, 'This queue is paused.'],
      ['queues', { queue: '/shop/mail', view: 'delayed' }, 'mailbox full'],
      ['queues', { queue: '/shop/mail', view: 'dead' }, 'hopeless'],
    ]) {
      await reader.visit(page, params)
      await reader.sees(text)
      assert.equal(await reader.front.locator('[aria-haspopup=dialog]', { hasNotText: reader.t('Details') }).count(), 0)
    }
  })

  await t.test('an item that is claimed while the dialog asks is not canceled', async () => {
    await tab.press('View items')
    await tab.sees('third')
    await tab.press('Resume queue')
    await confirm('Resume queue')
    await tab.press('Cancel item', row('first'))
    await cluster.call(`${mail}/claim?ttl=1h`, {})
    await tab.press('Cancel item', tab.page.getByRole('dialog'))
    await tab.sees('Nothing was changed: a consumer has claimed this item.')
    await confirm('Keep item')
    await tab.press('Claimed 1')
    await tab.gone('text=second')
    assert.deepEqual(await row('first').getByRole('button').allInnerTexts(), ['Details'])
  })

  await t.test('items are made due and canceled', async () => {
    await tab.press('Delayed 1')
    await tab.press('Make due', row('bounced'))
    await confirm('Make due')
    await tab.press('Ready 3')
    await tab.press('Cancel item', row('second'))
    await confirm('Cancel item')
    await tab.sees('Ready 2')
    assert.deepEqual(await tab.page.locator('td.mono').allInnerTexts(), ['"bounced"', 'third'])
    await tab.visit('queues', { queue: '/shop/mail', view: 'dead' })
    await tab.press('Cancel item')
    await confirm('Cancel item')
    await tab.sees('This queue has no dead letters.')
  })

  await t.test('the front page skips the message that blocks a subscriber', async () => {
    await tab.visit('overview')
    await tab.press('Skip message', entry(tab, 'subscriber_failing'))
    await tab.sees('1041')
    await confirm('Skip message')
    await tab.gone('[data-kind=subscriber_failing]')
    assert.equal(await nextMessage(), 2)
  })

  await t.test('a skip never passes a message other than the one shown', async () => {
    await tab.visit('topics')
    await tab.press('Skip message')
    await tab.sees('1042')
    await cluster.ctl('topic', 'skip', '/shop/orders', 'eu/billing', '2')
    await tab.press('Skip message')
    await tab.sees('Nothing was changed: the cursor is no longer at this message.')
    await confirm('Cancel')
    assert.equal(await nextMessage(), 3)
  })

  await t.test('a cursor moves to a number or to the end', async () => {
    await tab.press('Move cursor')
    for (const [typed, error] of Object.entries({ '-1': 'Enter a whole number', 99: 'beyond the end of the topic' })) {
      await tab.type('Number of the next message', typed)
      await tab.keys('Enter')
      await tab.sees(error)
    }
    await tab.type('Number of the next message', '1')
    assert.deepEqual(await tab.violations(), [])
    await confirm('Move cursor')
    assert.equal(await nextMessage(), 1)

    await tab.press('Move cursor')
    await tab.tabTo(tab.front.getByRole('combobox'))
    await tab.keys('ArrowDown')
    await confirm('Move cursor')
    assert.equal(await nextMessage(), 5)
    await until(async () => (await tab.front.getByRole('button', { name: 'Skip message' }).count()) === 0)
  })
})
