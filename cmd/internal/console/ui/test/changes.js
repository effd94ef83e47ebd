import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setUp } from './support/tab.js'

test('changes beside keys', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'services', user: 'root', prepare: (cluster) => cluster.turnUsersOn() })

  /** Opens a dialog, fills its fields and confirms. */
  async function change(button, verb, fields = {}) {
    await tab.press(button)
    for (const [label, text] of Object.entries(fields)) await tab.type(label, text)
    await tab.press(verb, tab.page.getByRole('dialog'))
    await tab.gone('dialog')
    await tab.settled()
  }

  await t.test('a drained instance leaves DNS and returns', async () => {
    await cluster.register('web', 'web-1', { node: 'h1' })
    await tab.press('web')
    await tab.sees('192.0.2.1', tab.page.locator('.dns'))
    await change('Drain', 'Drain', { Reason: 'new disk' })
    assert.match(await tab.front.innerText(), /Set by root until .* new disk/, 'the first view after a write shows it')
    await tab.gone('.dns:has-text("192.0.2.1")')
    await change('Resume', 'Resume')
    await tab.sees('192.0.2.1', tab.page.locator('.dns'))
  })

  await t.test('a node is drained', async () => {
    await tab.visit('hosts')
    await change('Drain', 'Drain')
    assert.equal((await cluster.call('/v1/services/web/instances/web-1')).status, 'DRAINING')
  })

  await t.test('a revoked lease takes its key along', async () => {
    const lease = await cluster.lease()
    await cluster.put('leased', '', lease)
    await tab.visit('leases', { lease: BigInt(lease).toString(16) })
    await change('Revoke', 'Revoke')
    assert.equal(await cluster.get('leased'), undefined)
  })

  await t.test('a permission is granted, asked about and revoked', async () => {
    await tab.visit('access')
    await change('Add user', 'Save', { 'User name': 'bob', Password: 'secret', 'Repeat the password': 'secret' })
    await change('Add role', 'Save', { Name: 'app' })
    await change('Grant permission', 'Grant', { Prefix: '/app/' })
    await change('Grant role', 'Grant')
    await tab.type('Key', '/app/x')
    await tab.sees('Yes: bob')
    await tab.sees('No holders.')
    await change('Revoke “Read · prefix /app/” from app', 'Revoke')
    await tab.sees('No: no role of bob')
    await change('Delete', 'Delete')
    assert.deepEqual((await cluster.call('/v3/auth/user/list', {})).users, ['root'])
  })
})
