// The console shortens a check's output as the Go package checkreason does.
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { startApp } from './support/incident.js'
import { setUp } from './support/tab.js'

const cases = JSON.parse(readFileSync(new URL('../../../../../internal/registry/checkreason/testdata/cases.json', import.meta.url), 'utf8'))

test("an HTTP check's body", async (t) => {
  const { cluster, tab } = await setUp(t)

  await t.test('is shortened by the same rule as in ctl', async () => {
    // The registry would not store every case as it is, so the cases replace the reason in the member's response.
    await cluster.register('web', 'web-1')
    const listed = await cluster.call('/v1/services/web')
    const perPage = 10
    for (let first = 0; first < cases.length; first += perPage) {
      const batch = cases.slice(first, first + perPage)
      const instances = batch.map(({ reason }, i) => ({ ...listed.instances[0], id: `case-${1000 + first + i}`, reason }))
      await tab.page.route(`**/v1/services/batch-${first}?*`, (route) => route.fulfill({ json: { ...listed, instances } }))
      await tab.visit('services', { service: `batch-${first}` })
      await tab.sees(instances[0].id)
      assert.deepEqual(
        await tab.page.locator('.excerpt').allTextContents(),
        batch.map(({ want }) => want),
      )
    }
  })

  await t.test('is shortened in the history and in explanations, and whole in the details', async () => {
    const bodies = { pay: '<!DOCTYPE html> <html><body>Sorry</body></html>', cart: 'no database' }
    const apps = { pay: await startApp(), cart: await startApp() }
    await cluster.startAgent('h1', [apps.pay.service('pay'), apps.cart.service('cart')])
    const instanceOf = async (service) => (await cluster.call(`/v1/services/${service}?status=any`)).instances[0]
    for (const [service, body] of Object.entries(bodies)) {
      await until(async () => (await instanceOf(service)).status === 'PASSING')
      apps[service].fail(body)
      await until(async () => (await cluster.call(`/v1/inspect/events?kind=incident&service=${service}`)).events.length)
    }

    for (const [service, shown] of Object.entries({ pay: /503 from http:\S+/, cart: /503 from http:\S+: no database/ })) {
      for (const [page, params] of [['overview'], ['history', { service }], ['explain', { kind: 'service', name: service }]]) {
        await tab.visit(page, params)
        await tab.sees(shown)
        assert.doesNotMatch(await tab.front.innerText(), /DOCTYPE|Sorry/, page)
      }
      await tab.visit('services', { service, instance: (await instanceOf(service)).id })
      await tab.sees(bodies[service], tab.page.locator('.output'))
    }
  })
})
