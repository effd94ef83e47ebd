import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { entry } from './support/incident.js'
import { setUp, Tab } from './support/tab.js'

const banner = (tab, kind) => tab.page.locator(`[data-banner=${kind}]`)

async function prepare(cluster) {
  await cluster.register('web', 'web-1', { node: 'h1' })
  await cluster.put('greeting', 'hello')
  await cluster.turnUsersOn()
}

test('an outage, with authentication enabled', async (t) => {
  const { cluster, tab } = await setUp(t, { size: 2, prepare, user: 'root' })
  const [own, other] = cluster.members
  other.process.kill('SIGKILL')

  await t.test('every page shows the banner and finishes loading', async () => {
    await banner(tab, 'no-quorum').waitFor()
    await entry(tab, 'cluster').first().waitFor()
    for (const href of await tab.page.locator('.sidebar a').evaluateAll((links) => links.map((link) => link.hash))) {
      await tab.visit(href.slice(2))
      assert.equal(await banner(tab, 'no-quorum').count(), 1, href)
      assert.doesNotMatch(await tab.front.innerText(), /does not answer|timed out/, href)
    }
    await tab.visit('queues', { queue: 'jobs', view: 'dead' })
    await tab.sees('Dead letters cannot be read while the member has no quorum.')
    await tab.visit('keys', { key: 'greeting' })
    await tab.sees('hello')
  })

  const late = await Tab.open(cluster)
  t.after(() => late.close())

  await t.test('a user logs in without a quorum, and can only look', async () => {
    await banner(late, 'no-quorum').waitFor()
    await late.type('User name', 'root')
    await late.type('Password', 'wrong')
    await late.keys('Enter')
    await late.sees('The user name or the password is wrong.')
    await late.logIn('root')
    await late.sees('There is no quorum')
    assert.deepEqual(await late.violations(), [])
    await late.visit('services', { service: 'web' })
    await late.sees('192.0.2.1:8080')
    assert.equal(await late.front.getByRole('button', { name: 'Drain' }).count(), 0)
    await late.visit('keys', { key: 'greeting' })
    await late.sees('you logged in while the member had no quorum', late.page.locator('.failure'))
    await late.page.reload()
    await late.sees('Log out root', late.page)
  })

  await t.test('the banner ends with the outage, and a new login allows changes', async () => {
    await cluster.startMember(other)
    await tab.gone('[data-banner]')
    await late.press('Log in again')
    await late.logIn('root')
    await late.sees('hello')
    await late.gone('[data-banner]')
  })

  await t.test('a frozen member is reported, and the front page stops saying that all is well', async () => {
    await tab.visit('overview')
    await tab.sees('All is well')
    own.process.kill('SIGSTOP')
    await banner(tab, 'unreachable').waitFor()
    assert.doesNotMatch(await tab.front.innerText(), /All is well/)
  })
})

for (const fault of ['times out', 'is reset']) {
  test(`no banner shows when a single heartbeat ${fault}`, async (t) => {
    const { tab } = await setUp(t)
    const banners = []
    await tab.page.route('**/v1/inspect/whoami', async (route) => {
      banners.push(await banner(tab, 'unreachable').count())
      if (banners.length > 1) await route.continue()
      else if (fault === 'is reset') await route.abort('connectionreset')
    })

    await until(() => banners.length >= 3)
    await tab.page.unrouteAll({ behavior: 'ignoreErrors' })
    assert.deepEqual(banners.slice(0, 3), [0, 0, 0])
  })
}

test('a restart of the member asks for the password and keeps an unsaved edit', async (t) => {
  const { cluster, tab } = await setUp(t, { prepare, user: 'root', at: 'keys?key=greeting' })
  const [member] = cluster.members
  await tab.press('Edit')
  await tab.type('Value', 'edited')
  // Let only the heartbeat and the login through, so that no other request ends the login first.
  await tab.page.route(/\/v[13]\/(?!inspect\/whoami|auth\/)/, (route) => route.abort())
  member.process.kill('SIGTERM')
  await once(member.process, 'exit')
  await cluster.startMember(member)
  await tab.sees('Password', tab.page)
  await tab.logIn('root')
  await tab.page.unrouteAll()
  await tab.press('Review')
  await tab.press('Save')
  await tab.gone('dialog')
  await tab.sees('edited')
})
