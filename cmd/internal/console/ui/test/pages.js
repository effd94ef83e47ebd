import assert from 'node:assert/strict'
import { test } from 'node:test'
import { fillShop, outagesRecorded } from './support/shop.js'
import { setUp } from './support/tab.js'
import { tour } from './support/tour.js'

const matrix = [true, false].flatMap((usersOn) =>
  ['zh-CN', 'en'].flatMap((locale) => ['dark', 'light'].map((colorScheme) => ({ usersOn, locale, colorScheme }))),
)
matrix.push({ usersOn: false, locale: 'en', colorScheme: 'light', viewport: { width: 320, height: 800 } })

for (const { usersOn, ...options } of process.env.CONSOLE_MATRIX ? matrix : matrix.slice(0, 1)) {
  const how = `${options.locale}, ${options.colorScheme}, users ${usersOn ? 'on' : 'off'}${options.viewport ? ', narrow' : ''}`
  test(`every page works by keyboard and passes axe: ${how}`, async (t) => {
    const { cluster, tab } = await setUp(t, { ...options, prepare: (cluster) => fillShop(cluster, usersOn) })
    await outagesRecorded(cluster)
    const before = await cluster.call('/v1/inspect/revision')
    const findings = []

    async function look(name) {
      const found = [...(await tab.violations()), ...(await tab.page.getByRole('alert').allInnerTexts())]
      if (tab.streams.size > 1) found.push('holds several streams')
      if (await tab.page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) found.push('is wider than the window')
      findings.push(...found.map((finding) => `${name}: ${finding}`))
    }

    if (usersOn) {
      await look('login')
      await tab.logIn('root')
    }
    await tour(tab, look)
    assert.deepEqual(findings, [])
    assert.equal(await tab.page.locator('html').getAttribute('lang'), options.locale)
    assert.equal((await cluster.call('/v1/inspect/revision')).rev, before.rev, 'looking has changed the store')
  })
}

test('the overview names a trouble and its remedy, and preferences outlast the page', async (t) => {
  const { cluster, tab } = await setUp(t, { size: 2 })
  cluster.members[1].process.kill('SIGKILL')
  await tab.sees('There is no quorum')
  await tab.sees(`muster ctl --endpoints=${cluster.url} cluster recover`)
  for (const command of ['dark', 'chinese']) await tab.keys('Control+k', ...command, 'Enter')
  await tab.sees('没有多数派')
  await tab.page.reload()
  await tab.sees('概览')
  assert.equal(await tab.page.locator('html').getAttribute('data-theme'), 'dark')
})
