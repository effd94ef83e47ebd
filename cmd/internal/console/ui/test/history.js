import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { setHealth } from './support/incident.js'
import { setUp } from './support/tab.js'

test('the history', async (t) => {
  const { cluster, tab } = await setUp(t, { user: 'root', prepare: (started) => started.turnUsersOn() })
  const markup = '<img src=x alt=injected>'
  const incident = async () => (await cluster.call('/v1/inspect/events?service=pay&kind=incident')).events[0]
  await cluster.register('pay', 'pay-1', { node: 'h1' })
  await setHealth(cluster, 'pay', 'pay-1', 'critical', markup)
  await until(incident)
  await setHealth(cluster, 'pay', 'pay-1', 'passing')
  await until(async () => (await incident()).state === 'ended')
  await cluster.call('/v3/auth/role/add', { name: 'support' })
  const rows = () => tab.page.getByRole('row').allInnerTexts()

  await t.test('the overview leads to an incident that is over', async () => {
    await tab.visit('services')
    await tab.visit('overview')
    await tab.page.getByRole('link', { name: 'Incidents in the last day' }).click()
    await until(async () => (await rows()).some((row) => /pay is down.*ended/s.test(row) && row.includes(markup)))
    assert.equal(await tab.page.getByAltText('injected').count(), 0)
  })

  await t.test('a change has its author, and filters select it', async () => {
    await tab.visit('history')
    await tab.page.getByRole('searchbox', { name: 'User', exact: true }).fill('root')
    await tab.page.getByRole('combobox', { name: 'Kind' }).selectOption('access')
    await until(async () => /role add support\s+root/.test((await rows())[1]) && !String(await rows()).includes('pay is down'))
  })
})
