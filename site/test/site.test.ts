// Tests the built site as a reader sees it.

import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { docs, isPage, root, sitePath } from '../src/paths.ts'
import { closeBrowser, home, open, withTab } from './browser.ts'

after(closeBrowser)

const phone = { viewport: { width: 360, height: 740 } }

const pages = readdirSync(docs, { recursive: true, encoding: 'utf8' })
  .map((file) => `docs/${file}`)
  .filter(isPage)
  .concat('ARCHITECTURE.md', 'CHANGELOG.md')
  .map((file) => ({
    path: sitePath(file)
      .replace(/index\.md$/, '')
      .replace(/\.md$/, '.html'),
    diagrams: readFileSync(join(root, file), 'utf8').match(/^ *```mermaid/gm)?.length ?? 0,
  }))

for (const [query, guide] of Object.entries({
  lock: /^guides\/(shell|go)\.html#.*lock/,
  SRV: /^guides\/dns\.html/,
  restore: /^operate\/restore\.html/,
  rollback: /^operate\/upgrade\.html/,
  troubleshooting: /^operate\/doctor\.html/,
  canary: /^guides\/config\.html/,
  datacenter: /^guides\/datacentres\.html/,
})) {
  test(`a search for "${query}" has its guide among the first three results`, (t) =>
    withTab({}, async (tab) => {
      await open(tab, '')
      await tab.getByRole('button', { name: 'Search' }).click()
      await tab.locator('#localsearch-input').fill(query)
      const results = tab.locator('a.result')
      await results.first().waitFor()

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

test('no short word of inline code is split between lines', () =>
  withTab(phone, async (tab) => {
    await open(tab, 'reference/commands.html')
    const split = await tab.locator('.vp-doc :not(pre) > code').evaluateAll((all) =>
      all.flatMap((code) => {
        const texts = [...code.childNodes].map((node) => node.firstChild ?? node)
        return texts.flatMap((text) =>
          [...text.textContent!.matchAll(/(?<!\S)\S{2,28}(?!\S)/g)].flatMap(({ 0: word, index }) => {
            const range = new Range()
            range.setStart(text, index)
            range.setEnd(text, index + word.length)
            return new Set([...range.getClientRects()].map(({ top }) => top)).size > 1 ? [word] : []
          }),
        )
      }),
    )
    assert.deepEqual(split, [])
  }))

for (const [screen, options] of Object.entries({ phone, desktop: {} })) {
  test(`on a ${screen}, a diagram fits its frame and does not move the text`, async (t) => {
    for (const { path, diagrams } of pages.filter((page) => page.diagrams > 0)) {
      await withTab(options, async (tab) => {
        const download = Promise.withResolvers<void>()
        await tab.route(/mermaid/, (route) => download.promise.then(() => route.continue()))
        await tab.goto(home + path, { waitUntil: 'domcontentloaded' })
        await tab.locator('script[src*=mermaid]').waitFor({ state: 'attached' })
        const measureText = () => tab.locator('.vp-doc').evaluate((text) => text.clientHeight)
        const before = await measureText()

        download.resolve()
        await tab.waitForFunction((n) => document.querySelectorAll('.diagram > svg').length === n, diagrams)
        assert.equal(await measureText(), before, `the text of ${path} moved`)

        for (const frame of await tab.locator('.diagram').all()) {
          t.diagnostic(`${path}: ${await frame.locator('> svg').getAttribute('viewBox')}`)
          const hidden = await frame.evaluate((figure) => figure.scrollHeight - figure.clientHeight)
          assert.equal(hidden, 0, `a diagram of ${path} is too tall to be legible`)
        }
      })
    }
  })
}
