// The layout at a phone's width.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { setUp, Tab } from './support/tab.js'

const viewport = { width: 360, height: 800 }

async function prepare(cluster) {
  await cluster.register('web', 'web-1', { node: 'h1', tags: ['v2', 'canary'] })
  await cluster.register('web', 'web-2', { node: 'h2', tags: ['v2'] })
  for (const id of ['a', 'b'])
    cluster.spawn('registrar', 'run', `--endpoints=${cluster.url}`, '--name=mailer', `--id=${id}`, '--node=h1', '--worker')
  await until(async () => (await cluster.call('/v1/services?workers=true&search=mailer')).services[0]?.workers === 2)
  await cluster.ctl('queue', 'put', 'mail', 'a rather long letter '.repeat(10))
  await cluster.ctl('topic', 'publish', 'orders', 'x'.repeat(200))
  await cluster.ctl('topic', 'subscribe', 'orders', '--cursor=billing', '--count=1')
  cluster.ctlInBackground('lock', '/locks/nightly-backup-of-the-orders-database', '--ttl=120')
  cluster.ctlInBackground('elect', 'primary', '192.0.2.11:5432', '--ttl=120')
  await until(async () => (await cluster.call('/v1/inspect/locks')).count === 2)
}

/** Runs in the page. It returns the cells, counts and buttons that do not fit, or that another element covers. */
function findClipped() {
  return [...document.querySelectorAll('main :is(td, dd, button, .button)')]
    .filter((element) => {
      if (!element.checkVisibility() || !element.textContent) return false
      element.scrollIntoView({ block: 'center', inline: 'nearest' })
      const scrolled = element.closest('.scroll')?.scrollLeft > 0
      const { left, right, top, height } = element.getBoundingClientRect()
      const covered = !element.contains(document.elementFromPoint(right - 2, top + height / 2))
      return scrolled || covered || left < 0 || right > innerWidth || element.scrollWidth > element.clientWidth + 1
    })
    .map((element) => element.textContent)
}

test('at the width of a phone', async (t) => {
  const { cluster, tab } = await setUp(t, { prepare, viewport })
  const views = [
    ...['overview', 'members', 'access', 'services', 'hosts', 'keys', 'leases'].map((page) => [page]),
    ...['locks', 'elections', 'queues', 'topics', 'history', 'top'].map((page) => [page]),
    ['services', { service: 'web' }],
    ['queues', { queue: 'mail' }],
    ['topics', { topic: 'orders' }],
  ]

  await t.test('the list of services shows tags and counts workers', async () => {
    await tab.visit('services')
    const row = (name) => tab.page.getByRole('row').filter({ hasText: name }).innerText()
    assert.match(await row('web'), /2 of 2.*canary\s+v2/s)
    assert.match(await row('mailer'), /Workers only\s+2 workers$/)
  })

  await t.test('workers are not counted as instances with traffic', async () => {
    await tab.visit('hosts')
    assert.match(await tab.page.getByRole('row').filter({ hasText: 'h1' }).innerText(), /1 of 1\s+2 workers/)
    await tab.visit('hosts', { host: 'h1' })
    await tab.sees('Instances with traffic: 1 of 1 · 2 workers')
    await tab.visit('services', { service: 'mailer' })
    await tab.sees(/^2 workers$/)
  })

  await t.test('nothing is cut off, and no page begins with the button that copies a command', async () => {
    const chinese = await Tab.open(cluster, { viewport, locale: 'zh-CN' })
    t.after(() => chinese.close())
    for (const each of [tab, chinese]) {
      for (const [page, params] of views) {
        await each.visit(page, params)
        assert.deepEqual(await each.page.evaluate(findClipped), [], page)
        const rows = each.page.locator('main :is(.page-head, .card-head)').filter({ has: each.page.locator('.copy:visible') })
        for (const row of await rows.all())
          assert.notEqual(await row.locator('button, .button').first().innerText(), each.t('Copy as muster ctl'), page)
      }
    }
  })

  await t.test('the command can still be copied, below the content', async () => {
    await tab.visit('services')
    const buttons = await tab.front.getByRole('button').allInnerTexts()
    assert.equal(buttons.indexOf('Copy as muster ctl'), buttons.length - 1)
    await tab.press('Copy as muster ctl')
    await until(async () => (await tab.page.evaluate(() => navigator.clipboard.readText())).includes('ctl service list'))
    assert.deepEqual(await tab.violations(), [])
  })
})

test("on a phone, a message's whole value opens in view", async (t) => {
  const { cluster, tab } = await setUp(t, { viewport })
  // The topic's name ends with a slash, and the tree of keys is higher than the screen.
  await cluster.ctl('topic', 'publish', 'files//', ...Array(30).fill('x'.repeat(5000)))
  await tab.visit('topics')
  await tab.press('View messages')
  await tab.press('Details')
  await tab.press('Open the whole value')
  await tab.sees('Created at revision')
  await tab.settled()
  await until(async () => {
    const { y } = await tab.page.locator('#selection').boundingBox()
    return y >= 0 && y < viewport.height / 2
  })
})
