import assert from 'node:assert/strict'
import { X509Certificate } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from './support/cluster.js'
import { startSecure } from './support/secure.js'
import { Tab } from './support/tab.js'

/** Runs in the page. */
function isOnTop(element) {
  const { x, y, width, height } = element.getBoundingClientRect()
  return element.contains(document.elementFromPoint(x + width / 2, y + height / 2))
}

test('a login URL of a member that was started with --init', async (t) => {
  const { cluster, ctl, profile, addMember } = await startSecure()
  t.after(() => cluster.stop())
  const { stdout, stderr } = await ctl('console')
  const [, code] = new RegExp(`^${cluster.url}/console/#login=(\\w{26})\n$`).exec(stdout)
  const tab = await Tab.open(cluster, { url: stdout.trim(), ignoreHTTPSErrors: true })
  t.after(() => tab.close())

  await t.test('comes with the CA that the browser must trust', () => {
    const file = join(profile, 'ca.crt')
    const fingerprint = new X509Certificate(readFileSync(file)).fingerprint256.replaceAll(':', '').toLowerCase()
    for (const text of [file, fingerprint, 'client:admin']) assert(stderr.includes(text), stderr)
    assert.doesNotMatch(stderr, /client certificate/)
  })

  await t.test('logs in as the administrator, also after a reload', async () => {
    await tab.sees('Log out client:admin', tab.page)
    await tab.page.reload()
    await tab.sees('All is well')
    await tab.sees('The CA keys have not been exported.')
    assert.deepEqual(await tab.violations(), [])
  })

  await t.test('copies commands that work with the profile', async () => {
    await tab.visit('members')
    await tab.press('Copy as muster ctl')
    const command = await until(() => tab.page.evaluate(() => navigator.clipboard.readText()))
    assert.match((await ctl(...command.split(' ').slice(2))).stdout, /m1/)
  })

  await t.test('leaves its code nowhere', async () => {
    const { entries } = await (await tab.page.context().newCDPSession(tab.page)).send('Page.getNavigationHistory')
    const stored = await tab.page.evaluate(() => JSON.stringify([sessionStorage, localStorage]))
    const urls = [...entries.map(({ url }) => url), ...tab.requests.map((request) => request.url())]
    for (const text of [...urls, stored, stderr, cluster.members[0].process.output]) assert(!text.includes(code), text)
    assert.deepEqual(await tab.page.context().cookies(), [])
  })

  await t.test('works only once', async () => {
    const second = await Tab.open(cluster, { url: stdout.trim(), ignoreHTTPSErrors: true })
    await second.sees('This login URL has expired or was already used.')
    await second.close()
  })

  await t.test('is kept alive in the background', async () => {
    await tab.page.clock.install()
    await tab.setHidden(true)
    const beats = () => tab.requests.filter((request) => request.url().endsWith('/whoami')).length
    const before = beats()
    await until(async () => {
      await tab.page.clock.fastForward(60_000)
      return beats() > before + 2
    })
    await tab.setHidden(false)
  })

  await t.test('ends with its identity, and a new URL returns to the same view', async () => {
    const laptop = `--profile=${cluster.directory()}/laptop`
    const token = (await ctl('token', 'create', '--for=client', '--name=laptop', '--role=root')).stdout.trim()
    await ctl({ MUSTER_ENROLL_TOKEN: token }, 'enroll', laptop)
    await tab.visit('members')
    await tab.page.goto((await ctl('console', laptop)).stdout.trim())
    await tab.sees('Log out client:laptop', tab.page)
    await ctl('identity', 'revoke', 'client:laptop')
    await tab.sees('Your login has ended.')
    await tab.page.goto((await ctl('console')).stdout.trim())
    await tab.gone('dialog')
    await tab.sees('Log out client:admin', tab.page)
    assert.match(tab.page.url(), /#\/members\??$/)
  })

  await t.test('shows the warning about a lost quorum wherever the page is scrolled to', async () => {
    await ctl('put', 'long', 'line\n'.repeat(40))
    const second = await addMember()
    second.kill('SIGKILL')
    const banner = tab.page.locator('[data-banner=no-quorum]')
    await banner.waitFor()
    await tab.visit('keys', { key: 'long' })
    await tab.sees('Changed at revision')

    for (const width of [1360, 390]) {
      await tab.page.setViewportSize({ width, height: 600 })
      await tab.front.getByRole('link').last().focus()
      await tab.page.evaluate(() => scrollTo(0, document.body.scrollHeight))
      assert(await tab.page.evaluate(() => scrollY > 200))
      assert(await banner.evaluate(isOnTop), `the banner is out of view at a width of ${width}`)
      await tab.tabTo(tab.front.getByRole('searchbox', { name: 'Prefix' }))
      assert(await tab.page.locator(':focus').evaluate(isOnTop), `the banner covers the focus at a width of ${width}`)
    }
  })
})
