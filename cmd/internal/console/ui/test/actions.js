import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { base64, bin, password } from './support/cluster.js'
import { setUp } from './support/tab.js'

const queuePath = (queue) => `/v1/queues/${encodeURIComponent(queue)}`

/** Adds a dead letter to a queue that has no ready items. */
async function addDeadLetter(cluster, queue, value, reason) {
  await cluster.ctl('queue', 'put', queue, value)
  const { id, lease } = await cluster.call(`${queuePath(queue)}/claim`, {})
  await cluster.call(`${queuePath(queue)}/items/${id}/nack?${new URLSearchParams({ lease, reason, max_attempts: 1 })}`, {})
}

/** Joins a lock or an election as etcd's clients do, and returns the key. */
async function join(cluster, name, value = '') {
  const lease = await cluster.lease()
  const key = `${name}/${BigInt(lease).toString(16)}`
  await cluster.put(key, value, lease)
  return { key, lease }
}

async function confirm(tab, verb) {
  await tab.press(verb, tab.page.getByRole('dialog'))
  await tab.gone('dialog')
}

async function copiedCommand(tab) {
  await tab.press('Copy as muster ctl')
  await tab.sees('Copied')
  return tab.page.evaluate(() => navigator.clipboard.readText())
}

const run = (command, input) =>
  execFileSync('bash', ['--norc', '-c', command], { input, stdio: 'pipe', env: { PATH: `${bin}:${process.env.PATH}` } }).toString()

/** Reports whether a button's dialog warns about Muster's own keys. */
async function warns(tab, page, params, button) {
  await tab.visit(page, params)
  await tab.press(button)
  await tab.sees('Cancel')
  await tab.settled()
  const text = await tab.front.innerText()
  await tab.keys('Escape')
  return text.includes('Muster keeps its own data')
}

test('actions on queues and locks', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'queues' })

  await t.test('dead letters are listed in pages, and retried one at a time or all at once', async () => {
    const queue = '/jobs/邮件 100%?'
    await addDeadLetter(cluster, queue, 'x'.repeat(5000), 'mailbox <b>full\x1b')
    await Promise.all(Array.from({ length: 22 }, (_, i) => addDeadLetter(cluster, queue, `letter ${i}`, 'timeout')))
    await tab.sees('23')
    await tab.press('View dead letters')
    await tab.sees('mailbox <b>full\\x1b')
    await tab.sees('23 in all')
    assert.deepEqual(await tab.violations(), [])
    await tab.press('Details')
    await tab.sees('Only the first 4 KiB of 4.9 KiB')
    await confirm(tab, 'Close')

    await tab.press('Retry')
    await confirm(tab, 'Retry')
    await tab.sees('22 in all')
    await tab.press('Retry')
    assert.equal(run(await copiedCommand(tab)), '1\n')
    await tab.press('Retry')
    await tab.sees('no longer a dead letter')
    await confirm(tab, 'Cancel')

    await tab.press('Next')
    await tab.gone('tbody tr:nth-child(2)')
    await tab.press('Retry all')
    await tab.sees('will be retried: 21')
    await confirm(tab, 'Retry all')
    await tab.sees('This queue has no dead letters.')
    assert.equal((await cluster.call(queuePath(queue))).ready, 23)
  })

  await t.test('the dialog counts dead letters that arrive while it is open', async () => {
    await addDeadLetter(cluster, 'late', 'first', 'timeout')
    await tab.visit('queues', { queue: 'late', view: 'dead' })
    await tab.press('Retry all')
    await tab.sees('will be retried: 1')
    await addDeadLetter(cluster, 'late', 'second', 'timeout')
    await tab.sees('will be retried: 2')
    await confirm(tab, 'Retry all')
    assert.equal((await cluster.call(queuePath('late'))).ready, 2)
  })

  await t.test('releasing a lock removes the holder that was shown, and no later one', async () => {
    const name = `-it's "a" \\lock`
    const first = await join(cluster, name)
    const second = await join(cluster, name)
    await tab.visit('locks')
    await tab.press('Release lock')
    await tab.sees('The holder may still be working')
    const stale = await copiedCommand(tab)
    // The first client releases the lock and asks for it again, with the same key.
    await cluster.call('/v3/kv/deleterange', { key: base64(first.key) })
    await cluster.put(first.key, '', first.lease)
    await tab.press('Release lock')
    await tab.sees('this holder has already left')
    assert.match(run(stale), /FAILURE/)
    assert((await cluster.get(first.key)) && (await cluster.get(second.key)))
    await confirm(tab, 'Cancel')

    await tab.press('Release lock')
    await confirm(tab, 'Release lock')
    assert.equal(await cluster.get(second.key), undefined)
    await tab.press('Release lock')
    assert.match(run(await copiedCommand(tab)), /SUCCESS/)
    assert.equal(await cluster.get(first.key), undefined)
    await confirm(tab, 'Cancel')
  })

  await t.test('ending a leadership elects the next candidate', async () => {
    const leader = await join(cluster, 'primary', 'db-1')
    await join(cluster, 'primary', 'db-2')
    await cluster.put(leader.key, 'db-1 again', leader.lease)
    await tab.visit('elections')
    await tab.press('End leadership')
    await tab.sees('The leader may still be working')
    await confirm(tab, 'End leadership')
    await tab.sees('db-2', tab.front.getByRole('row').filter({ hasText: 'End leadership' }))
  })

  await t.test('a change under /muster/ comes with a warning', async () => {
    const lease = await cluster.lease()
    await Promise.all(Array.from({ length: 10 }, (_, i) => cluster.put(`/a/${i}`, '', lease)))
    await cluster.put('/muster/note', '', lease)
    await cluster.put('/mustered/note', '')
    assert(await warns(tab, 'keys', { key: '/muster/note' }, 'Edit'))
    assert(await warns(tab, 'keys', { key: '/muster/note' }, 'Delete'))
    assert(await warns(tab, 'keys', { folder: '/muster/' }, 'Delete folder'))
    assert(await warns(tab, 'keys', { folder: '/' }, 'Delete folder'))
    assert(await warns(tab, 'leases', { lease: BigInt(lease).toString(16) }, 'Revoke'))
    assert(!(await warns(tab, 'keys', { folder: '/mustered/' }, 'Delete folder')))
  })
})

async function prepareRoles(cluster) {
  const grant = (role, permType, key, end) =>
    cluster.call('/v3/auth/role/grant', { name: role, perm: { permType, key: base64(key), range_end: end && base64(end) } })
  await cluster.addUser('viewer', 'viewers')
  await grant('viewers', 'READ', '/', '0')
  await cluster.addUser('ann', 'shop', '/shop/')
  await cluster.call('/v3/auth/user/grant', { user: 'ann', role: 'viewers' })
  await grant('shop', 'WRITE', '/bank/note')
  await grant('shop', 'WRITE', '/split/', '/split/m')
  await grant('shop', 'WRITE', '/split/m', '/split0')
  await Promise.all(
    ['/shop', '/bank'].map(async (folder) => {
      await cluster.put(`${folder}/key`, 'old')
      await cluster.put(`${folder}/key`, 'new')
      await join(cluster, `${folder}/lock`)
      await addDeadLetter(cluster, `${folder}/queue`, 'item', 'failed')
    }),
  )
  await cluster.put('/bank/note', '')
  await cluster.put('/bank/note2', '')
  await cluster.turnUsersOn()
}

test('no action is offered that the roles forbid', async (t) => {
  const { cluster, tab } = await setUp(t, { prepare: prepareRoles, user: 'ann' })

  async function offered(page, params) {
    await tab.visit(page, params)
    const labels = await tab.front.locator('button[aria-haspopup=dialog]').allInnerTexts()
    return labels.filter((label) => label !== 'Details').join()
  }

  assert.equal(await offered('keys', { key: '/shop/key' }), 'New key,Edit,Delete,Restore')
  assert.equal(await offered('keys', { key: '/bank/key' }), 'New key')
  assert.equal(await offered('keys', { key: '/bank/note' }), 'New key,Edit,Delete')
  assert.equal(await offered('keys', { key: '/bank/note2' }), 'New key')
  assert.equal(await offered('keys', { folder: '/shop/' }), 'New key,Delete folder,Undo changes,Import')
  assert.equal(await offered('keys', { folder: '/split/' }), 'New key,Delete folder,Undo changes,Import')
  assert.equal(await offered('keys', { folder: '/' }), 'New key')
  assert.equal(await offered('keys', { folder: '/bank/' }), 'New key')
  await tab.sees('Export')
  assert.equal(await offered('queues', { queue: '/shop/queue', view: 'dead' }), 'Retry all,Retry,Cancel item')
  assert.equal(await offered('queues', { queue: '/bank/queue', view: 'dead' }), '')
  await tab.sees('failed')
  assert.equal(await offered('locks', { prefix: '/bank/' }), '')
  assert.equal(await offered('locks', { prefix: '/shop/' }), 'Release lock')
  assert.equal(await offered('access'), '')

  await tab.visit('leases')
  const revokes = (name) => tab.front.getByRole('row').filter({ hasText: name }).getByRole('button').count()
  assert.deepEqual([await revokes('/shop/lock'), await revokes('/bank/lock')], [1, 0])

  await tab.visit('queues', { queue: '/shop/queue', view: 'dead' })
  await tab.press('Retry all')
  await confirm(tab, 'Retry all')
  await tab.visit('locks', { prefix: '/shop/' })
  await tab.press('Release lock')
  assert.match(run(await copiedCommand(tab), `${password}\n`), /SUCCESS/)
  await confirm(tab, 'Cancel')

  await tab.visit('keys', { folder: '/bank/' })
  await tab.press('New key')
  await tab.press('Review')
  await tab.sees('Your roles do not allow writing this key')
  await confirm(tab, 'Cancel')

  await tab.press('Log out ann', tab.page)
  await tab.logIn('viewer')
  assert.equal(await offered('keys', { key: '/shop/key' }), '')
  assert.equal((await cluster.call(queuePath('/shop/queue'))).ready, 1)

  // The console's writes are conditional, so they also need permission to read.
  await cluster.addUser('writer', 'writer')
  await cluster.call('/v3/auth/role/grant', {
    name: 'writer',
    perm: { permType: 'WRITE', key: base64('/shop/'), range_end: base64('/shop0') },
  })
  await tab.press('Log out viewer', tab.page)
  await tab.logIn('writer')
  assert.equal(await offered('keys', { folder: '/shop/' }), '')
  await tab.gone('text=Export')
})

test('the command palette of a read-only console offers no new key', async (t) => {
  const { tab } = await setUp(t, { flags: ['--console=read-only'] })
  await tab.keys('Control+k')
  await tab.page.keyboard.insertText('new k')
  await tab.sees('Find keys that contain new k')
  assert.doesNotMatch(await tab.front.innerText(), /New key/)
})
