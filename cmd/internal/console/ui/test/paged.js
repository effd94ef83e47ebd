// What a person who was paged reads and does, on a phone.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { base64, until } from './support/cluster.js'
import { entry, setHealth, startApp } from './support/incident.js'
import { setUp } from './support/tab.js'

const viewport = { width: 390, height: 800 }

test('on a phone', async (t) => {
  const { cluster, tab } = await setUp(t, { viewport, user: 'root', prepare: (started) => started.turnUsersOn() })
  const instance = (service, id) => cluster.call(`/v1/services/${service}/instances/${id}`)

  await t.test("summaries end with a check's status line, and the instance's page has the body", async () => {
    const app = await startApp()
    await cluster.startAgent('h1', [{ ...app.service('web'), id: 'web-1' }])
    await until(async () => (await instance('web', 'web-1')).status === 'PASSING')
    app.fail('<html>error: no database</html>')
    await until(async () => (await instance('web', 'web-1')).reason?.includes('no database'))

    const statusLine = /503 from http:\S+[^:\s]$/m
    await tab.sees(statusLine, entry(tab, 'service_down'))
    await tab.visit('explain', { kind: 'service', name: 'web' })
    assert.match(await tab.page.locator('.cause').first().innerText(), statusLine)
    await tab.visit('services', { service: 'web', instance: 'web-1' })
    await tab.sees(statusLine, tab.page.getByRole('table'))
    await tab.sees('<html>error: no database</html>', tab.page.locator('.output'))
  })

  await t.test('the end of a start is good news only if the checks passed', async () => {
    for (const [id, status] of Object.entries({ stuck: 'critical', sound: 'passing' })) {
      await cluster.register('api', id)
      const key = `/muster/v1/inst/default/api/${id}`
      const { text, lease } = await cluster.get(key)
      await cluster.put(key, JSON.stringify({ ...JSON.parse(text), state: 'STARTING' }), lease)
      await setHealth(cluster, 'api', id, status, '')
      await cluster.call('/v3/kv/put', { key: base64(key), value: base64(text), lease })
    }
    await tab.visit('explain', { kind: 'service', name: 'api' })
    await tab.sees('sound announced that it is ready.', tab.page.locator('.timeline .good'))
    await tab.sees('stuck counts as started, but its checks are not passing.', tab.page.locator('.timeline .warn'))
    assert.doesNotMatch(await tab.front.innerText(), /stuck announced/)
  })

  await t.test('one menu holds the pages, the preferences and the logout', async () => {
    const controls = [
      tab.page.getByRole('link', { name: 'Hosts', exact: true }),
      tab.page.getByRole('combobox', { name: 'Language' }),
      tab.page.getByRole('combobox', { name: 'Theme' }),
      tab.page.getByRole('button', { name: 'Log out root' }),
    ]
    const counts = () => Promise.all(controls.map((control) => control.count()))
    assert.deepEqual(await counts(), [0, 0, 0, 0])
    await tab.press('Menu', tab.page.getByRole('banner'))
    await tab.page.getByRole('dialog').waitFor()
    assert.deepEqual(await counts(), [1, 1, 1, 1])
    assert.deepEqual(await tab.violations(), [])
    await tab.press('Hosts')
    await tab.gone('dialog')
    await tab.sees('Hosts', tab.page.locator('h1'))
  })

  await t.test('a host and an instance can be drained without scrolling sideways', async () => {
    for (const [page, params] of [['hosts'], ['services', { service: 'web' }]]) {
      await tab.visit(page, params)
      const { x, width } = await tab.page.getByRole('table').getByRole('button', { name: 'Drain' }).boundingBox()
      assert(x >= 0 && x + width <= viewport.width, `${page}: the button is at ${x}`)
    }
    await tab.press('Drain', tab.page.getByRole('table'))
    await tab.press('Drain', tab.page.getByRole('dialog'))
    await until(async () => (await instance('web', 'web-1')).override)
  })
})
