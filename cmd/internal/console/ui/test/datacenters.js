import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Cluster, until } from './support/cluster.js'
import { setUp } from './support/tab.js'

test('the services of a linked data centre are shown and cannot be changed', async (t) => {
  const eu = await Cluster.start()
  t.after(() => eu.stop())
  await eu.register('billing', 'billing-1', { node: 'eu-host' })

  async function prepare(us) {
    await Promise.all([eu.ctl('dc', 'admit', 'us'), us.ctl('dc', 'name', 'us')])
    us.spawn('link', 'eu', `--from=${eu.url}`, `--endpoints=${us.url}`)
    await until(async () => (await us.call('/v1/datacenters')).datacenters[0]?.state === 'current')
  }

  const { tab } = await setUp(t, { prepare, at: 'services' })
  await tab.sees('No service is registered.')
  await tab.press(/^eu.*Up to date/)
  await tab.press('billing')
  await tab.sees('192.0.2.1:8080')
  assert.equal(await tab.front.getByRole('button', { name: 'Drain' }).count(), 0)
  assert.deepEqual(await tab.violations(), [])
  await tab.visit('hosts', { dc: 'eu' })
  await tab.sees('eu-host')
})
