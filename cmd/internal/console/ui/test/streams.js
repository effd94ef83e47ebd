import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { setUp } from './support/tab.js'

test('streams', async (t) => {
  const { cluster, tab } = await setUp(t)
  const metrics = async () => (await fetch(`${cluster.url}/metrics`)).text()
  const watches = async () => Number(/^etcd_debugging_mvcc_watcher_total (\d+)/m.exec(await metrics())[1])
  const holds = (n) => until(async () => tab.streams.size === n && (await watches()) === n)

  await t.test('an open page holds one stream and a hidden page none', async () => {
    for (const page of ['services', 'keys', 'live']) {
      await tab.visit(page)
      await holds(1)
      await tab.setHidden(true)
      await holds(0)
      await tab.setHidden(false)
      await holds(1)
    }
  })

  await t.test('live changes lose nothing to a pause or a restart', async () => {
    await cluster.put('a', 'before')
    await tab.sees('before')
    await tab.keys('p')
    await holds(0)
    await cluster.put('b', 'meanwhile')
    await tab.keys('p')
    await tab.sees('meanwhile')
    const [member] = cluster.members
    member.process.kill('SIGKILL')
    await once(member.process, 'exit')
    await tab.sees('The member does not answer')
    await cluster.startMember(member)
    await cluster.put('c', 'restarted')
    await tab.sees('restarted')
    assert.deepEqual(await tab.page.locator('td a').allInnerTexts(), ['c', 'b', 'a'])
  })

  await t.test('changes that were compacted meanwhile are reported as missing', async () => {
    await tab.setHidden(true)
    await until(() => tab.streams.size === 0)
    await cluster.put('d', '')
    await cluster.call('/v3/kv/compaction', { revision: await cluster.put('d', '') })
    await tab.setHidden(false)
    await tab.sees('Some changes are missing')
  })
})
