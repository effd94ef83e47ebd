import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { base64 } from './support/cluster.js'
import { setUp } from './support/tab.js'

const markup = `<b class>"'&amp;`
const odd = `${markup}\x1b[31m\u202e`

async function prepare(cluster) {
  await cluster.put(`${odd}/gone`, odd)
  await cluster.call('/v3/kv/deleterange', { key: base64(`${odd}/gone`) })
  await cluster.put('value', odd)
  await cluster.addUser(odd, odd, `${odd}/`)
  // The registry refuses control characters in tags.
  await cluster.registerFailing('web', 'web-1', odd, `--tag=${markup}`, `--meta=note=${odd}`, `--version=${markup}`)
  await cluster.call('/v1/services/web/instances/web-1/drain', { by: odd, reason: odd }, 'PUT')
  await cluster.call('/v3/lock/lock', { name: base64(`${odd}lock`), lease: await cluster.lease() })
  await cluster.call('/v3/election/campaign', { name: base64(`${odd}race`), value: base64(odd), lease: await cluster.lease() })
  await cluster.ctl('queue', 'put', `${odd}queue`, odd)
  await cluster.ctl('topic', 'publish', `${odd}topic`, odd)
  await cluster.ctl('topic', 'subscribe', `${odd}topic`, `--cursor=${odd}`, '--count=1')
  cluster.ctlInBackground('watch', '--prefix', `${odd}/`)
}

test('markup, quotes and control characters show as text on every page', async (t) => {
  const { tab } = await setUp(t, { prepare, name: odd })
  const views = [
    ['keys', { key: 'value' }],
    ['explain', { kind: 'key', name: 'value' }],
    ['keys', { view: 'deleted', key: `${odd}/gone` }],
    ['explain', { kind: 'service', name: 'web' }],
    ['services', { service: 'web' }],
    ['explain', { kind: 'lock', name: `${odd}lock` }],
    ['live', { from: 1 }],
    ['queues', { queue: `${odd}queue` }],
    ['topics', { topic: `${odd}topic` }],
    ...['overview', 'members', 'access', 'leases', 'locks', 'elections', 'queues', 'topics', 'top'].map((page) => [page]),
  ]
  for (const [page, params] of views) {
    await tab.visit(page, params)
    await tab.sees(/<b class>\\?\x22\x27&amp;\\x1b/)
    assert.equal(await tab.page.locator('b').count(), 0, page)
    assert.doesNotMatch(await tab.front.textContent(), /[\x1b\u202e]/, page)
  }

  await tab.visit('keys', { key: 'value', prefix: 'value' })
  const [download] = await Promise.all([tab.page.waitForEvent('download'), tab.press('Download')])
  assert.equal(readFileSync(await download.path(), 'utf8'), odd)
})
