import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { setUp } from './support/tab.js'

test('ready-made roles', async (t) => {
  const { cluster, tab } = await setUp(t, { user: 'root', prepare: (started) => started.turnUsersOn() })
  await cluster.addUser('olga', 'on-call')
  await cluster.addUser('audrey', 'review')
  await cluster.ctl('role', 'set', 'on-call', '--for=operator')
  await cluster.ctl('role', 'set', 'review', '--for=auditor')
  await cluster.loseHost('h1', await cluster.startAgent('h1'))
  await cluster.startAgent('h2')
  const actions = tab.front.getByRole('button', { name: /^(Drain|Resume|Forget|Add|Grant|Revoke|Delete|Set password)/ })

  await t.test('an operator drains and resumes a host, but forgets none', async () => {
    await tab.press('Log out root', tab.page)
    await tab.logIn('olga')
    await tab.sees('The host h1 is lost')
    await tab.visit('hosts', { host: 'h1' })
    assert.equal(await tab.front.getByRole('button', { name: /^Forget/ }).count(), 0)
    await tab.visit('hosts', { host: 'h2' })
    for (const action of ['Drain', 'Resume']) {
      await tab.front.getByRole('button', { name: action, exact: true }).waitFor()
      await tab.press(action)
      await tab.press(action, tab.page.getByRole('dialog'))
      await until(async () => Boolean(await cluster.get('/muster/v1/ovr-node/h2')) === (action === 'Drain'))
    }
    await tab.visit('access')
    await tab.sees('you see only yourself')
  })

  await t.test("an auditor sees everyone's rights, and no action", async () => {
    await tab.press('Log out olga', tab.page)
    await tab.logIn('audrey')
    await tab.visit('access')
    for (const text of ['/muster/v1/ovr-node/', 'Identities, host groups and tokens', 'List all rights, as an auditor'])
      await tab.sees(text)
    assert.equal(await actions.count(), 0)
  })
})
