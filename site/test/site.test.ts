// Tests the built site as a reader sees it.

import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { docs, renameIndex } from '../src/paths.ts'
import { closeBrowser, home, open, withTab } from './browser.ts'

after(closeBrowser)

const phone = { viewport: { width: 360, height: 740 } }

const pages = readdirSync(docs, { recursive: true, encoding: 'utf8' })
  .filter((file) => file.endsWith('.md') && !file.startsWith('testdata/'))
  .map((file) => ({
    path: renameIndex(file)
      .replace(/index\.md$/, '')
      .replace(/\.md$/, '.html'),
    diagrams: readFileSync(join(docs, file), 'utf8').match(/^ *```mermaid/gm)?.length ?? 0,
  }))

for (const [query, guide] of Object.entries({
  lock: /^guides\/(shell|go)\.html#.*lock/,
  SRV: /^guides\/dns\.html/,
  restore: /^operate\/restore\.html/,
})) {
  test(`a search for "${query}" has its guide among the first three results`, (t) =>
    withTab({}, async (tab) => {
      await open(tab, '')
      await tab.getByRole('button', { name: 'Search' }).click()
      await tab.locator('#localsearch-input').fill(query)
      const results = tab.locator('a.result')
      await results.nth(2).waitFor()

      const links = await results.evaluateAll((all: HTMLAnchorElement[]) => all.map(({ href }) => href))
      const first = links.slice(0, 3).map((link) => link.slice(home.length))
      t.diagnostic(first.join(' '))
      const rank = first.findIndex((link) => guide.test(link))
      assert(rank >= 0, `got ${first.join(' ')}, want ${guide}`)

      await results.nth(rank).click()
      await tab.locator(`.VPDoc [id="${first[rank].split('#')[1]}"]`).waitFor()
    }))
}

test('the sidebar leads to every page', () =>
  withTab({}, async (tab) => {
    await open(tab, '')
    const links = await tab.locator('.VPSidebar a').evaluateAll((all: HTMLAnchorElement[]) => all.map((a) => a.href))
    const missing = pages.filter(({ path }) => path !== '' && !links.includes(home + path))
    assert.deepEqual(missing, [])
  }))

test('every page fits a phone, and only those with diagrams load Mermaid', () =>
  withTab(phone, async (tab) => {
    assert(pages.length > 50, 'the search for pages is broken')
    for (const { path, diagrams } of pages) {
      await open(tab, path)
      if (diagrams > 0)
        await tab.waitForFunction((n) => document.querySelectorAll('.diagram > svg').length === n, diagrams)

      const got = await tab.evaluate(() => ({
        width: document.documentElement.scrollWidth,
        mermaid: document.querySelector('script[src*=mermaid], link[href*=mermaid]') !== null,
      }))
      assert.deepEqual({ path, ...got }, { path, width: phone.viewport.width, mermaid: diagrams > 0 })
    }
  }))
