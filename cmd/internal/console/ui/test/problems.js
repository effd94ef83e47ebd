import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { entry, problemsOf, setHealth, startApp } from './support/incident.js'
import { setUp } from './support/tab.js'

test('the front page', async (t) => {
  const { cluster, tab } = await setUp(t)
  const verdict = (state) => tab.page.locator(`[data-problems=${state}]`).waitFor()

  await t.test('says that all is well only while it knows', async () => {
    await tab.sees('All is well')
    await tab.keys('p')
    await verdict('unknown')
    await tab.keys('p')
    await verdict('well')
    await tab.page.route('**/v1/inspect/problems*', (route) => route.abort())
    await verdict('unknown')
    assert.doesNotMatch(await tab.front.innerText(), /All is well/)
    await tab.page.unrouteAll()
    await verdict('well')
  })

  const app = await startApp()
  const agent = await cluster.startAgent('h1', [app.service('pay')])

  await t.test('names a failing service, and is one click away from the output of its check', async () => {
    await until(async () => (await cluster.call('/v1/services/pay')).instances.length === 1)
    app.fail('database is locked\n<b>retry</b> later')
    const problem = await until(async () => (await problemsOf(cluster)).find(({ kind }) => kind === 'service_down'))
    const item = entry(tab, 'service_down', { service: 'pay' })
    await item.and(tab.page.getByRole('listitem', { name: problem.problem.text })).waitFor()
    assert.equal(await item.getAttribute('data-problem'), problem.id)
    assert.equal(await item.locator('[data-field=since] time').count(), 1)
    assert.match(await item.locator('[data-field=cause]').innerText(), /503 from http:\S+: database is locked <b>retry<\/b> later$/)
    const remedy = problem.remedy.text.replaceAll('`', '').replaceAll('muster ctl', `muster ctl --endpoints=${cluster.url}`)
    assert.equal(await item.locator('[data-field=remedy]').innerText(), remedy)
    assert.deepEqual(await tab.violations(), [])
    await tab.press('pay', item)
    await tab.sees(/database is locked\s<b>retry<\/b> later/, tab.page.locator('.output'))
    await tab.visit('overview')
    app.fail('')
    await verdict('well')
  })

  await t.test('resumes the drained host or instance that keeps a service down', async () => {
    for (const [path, action] of Object.entries({ '/v1/nodes/h2': 'Resume host', '/v1/services/db/instances/db-1': 'Resume instance' })) {
      await cluster.register('db', 'db-1', { node: 'h2' })
      await cluster.call(`${path}/override`, { state: 'maintenance' }, 'PUT')
      await tab.press(action, entry(tab, 'service_down', { service: 'db' }))
      await tab.press('Resume')
      await verdict('well')
    }
  })

  await t.test('advances the age of dead letters, and leads to them', async () => {
    await cluster.ctl('queue', 'put', 'mail', 'to ann')
    const { id, lease } = await cluster.call('/v1/queues/mail/claim', {})
    await cluster.call(`/v1/queues/mail/items/${id}/nack?lease=${lease}&max_attempts=1`, {})
    const since = entry(tab, 'dead_letters').locator('[data-field=since] time')
    const first = await since.innerText()
    await until(async () => (await since.innerText()) !== first)
    await tab.press('View dead letters', entry(tab, 'dead_letters'))
    await tab.sees('to ann')
    await cluster.ctl('queue', 'replay', 'mail', '--drop')
    await tab.visit('overview')
    await verdict('well')
  })

  await t.test('forgets a lost host', async () => {
    await cluster.loseHost('h1', agent)
    await tab.press('Forget host', entry(tab, 'host_lost', { node: 'h1' }))
    await tab.press('Forget')
    await tab.gone('[data-kind=host_lost]')
    assert.equal(await cluster.get('/muster/hosts/h1'), undefined)
  })

  await t.test('forgets a vanished service', async () => {
    await cluster.register('old', 'old-1', { ttl: 2 })
    await tab.press('Forget service', entry(tab, 'service_vanished', { service: 'old' }))
    await tab.press('Forget')
    await tab.gone('[data-service=old]')
    assert.equal(await cluster.get('/muster/vanished/default/old'), undefined)
  })

  await t.test('pages through a long list, most severe first, and filters it by kind', async () => {
    await cluster.register('a-degraded', 'one')
    await cluster.register('a-degraded', 'two')
    await setHealth(cluster, 'a-degraded', 'two', 'critical', 'disk full')
    await Promise.all(
      Array.from({ length: 25 }, (_, i) => cluster.register(`down-${i}`, 'one', { status: 'critical', reason: `error ${i}` })),
    )
    await tab.sees('26 in all')
    assert.equal(await tab.page.locator('[data-severity=critical]').count(), 20)
    await tab.front.getByRole('button', { name: 'Next' }).press('Enter')
    await entry(tab, 'service_degraded').waitFor()
    assert.equal(await tab.page.locator('[data-problem]').last().getAttribute('data-service'), 'a-degraded')
    await tab.visit('overview', { kind: 'service_degraded' })
    assert.equal(await tab.page.locator('[data-problem]').count(), 1)
    await tab.visit('overview', { kind: 'link_stale' })
    await tab.sees('Problems of this kind: 0.')
  })
})

async function hideAnOutage(started) {
  await started.addUser('ann', 'team', 'team/')
  await started.register('pay', 'pay-1', { node: 'h1' })
  await setHealth(started, 'pay', 'pay-1', 'critical', 'disk full')
  await started.turnUsersOn()
}

test('the front page counts the critical problems that the user may not see', async (t) => {
  const { tab } = await setUp(t, { user: 'ann', prepare: hideAnOutage })
  await tab.sees(/Critical problems that your roles do not let you see: 1\./)
  assert.doesNotMatch(await tab.front.innerText(), /All is well|\bpay\b/)
})
