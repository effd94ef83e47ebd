// A tab of a real browser that is used by keyboard alone. Nothing in the tests clicks.
import assert from 'node:assert/strict'
import { existsSync, readFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { chromium } from 'playwright-core'
import { Cluster, password, patience, until } from './cluster.js'

const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8')
const chinese = { ...JSON.parse(read('../../src/locales/zh-CN.json')), ...JSON.parse(read('../../src/locales/actions.zh-CN.json')) }
const axe = read('../../node_modules/axe-core/axe.min.js')

// The headless shell has the same engine as the full browser, and needs less CPU time.
const executablePath =
  process.env.CHROMIUM ??
  ['chromium-headless-shell', 'chromium']
    .flatMap((program) => process.env.PATH.split(delimiter).map((folder) => join(folder, program)))
    .find(existsSync)
assert(executablePath, 'install chromium, or name its program in the variable CHROMIUM')

// The browser resolves no name, so the console is always tested offline.
export const browser = await chromium.launch({
  executablePath,
  args: ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
})

/** Runs in the page: the key that moves the focus towards an element, or nothing once it is there. */
function keyTowards(element) {
  element = element.getRootNode().host ?? element // the editor is in a shadow root
  if (element === document.activeElement) return
  return document.activeElement.compareDocumentPosition(element) & Node.DOCUMENT_POSITION_FOLLOWING ? 'Tab' : 'Shift+Tab'
}

/** Runs in the page. */
function changeHash(to) {
  if (location.hash === to) return
  location.hash = to
  return new Promise((changed) => addEventListener('hashchange', () => changed(), { once: true }))
}

export class Tab {
  /** Uncaught errors and violations of the content security policy. */
  problems = []
  requests = []
  streams = new Set()

  static async open(cluster, { at = '', url = `${cluster.url}/console/#/${at}`, user, ...options } = {}) {
    const tab = new Tab()
    const page = await browser.newPage({
      locale: 'en',
      viewport: { width: 1360, height: 860 },
      permissions: ['clipboard-read', 'clipboard-write'],
      ...options,
    })
    Object.assign(tab, { page, locale: options.locale })
    page.setDefaultTimeout(patience)
    page.on('pageerror', (error) => tab.problems.push(error.stack))
    page.on('console', (message) => /Content.Security.Policy/i.test(message.text()) && tab.problems.push(message.text()))
    page.on('request', (request) => {
      tab.requests.push(request)
      if (request.url().includes('/watch')) tab.streams.add(request)
    })
    for (const end of ['requestfinished', 'requestfailed']) page.on(end, (request) => tab.streams.delete(request))
    await page.goto(url)
    if (user) await tab.logIn(user)
    await tab.settled()
    return tab
  }

  t(text) {
    return (this.locale === 'zh-CN' && chinese[text]) || text
  }

  /** The topmost dialog, or else the page's content. */
  get front() {
    return this.page.locator('main, dialog[open]').last()
  }

  async keys(...keys) {
    for (const key of keys) await this.page.keyboard.press(key)
  }

  async tabTo(locator) {
    const element = await locator.first().elementHandle()
    for (let steps = 0, key; (key = await element.evaluate(keyTowards)); steps++) {
      assert(steps < 200, `the Tab key doesn't reach ${locator}`)
      await this.keys(key)
    }
  }

  /** Presses the first button or link with this name. */
  async press(name, within = this.front) {
    const named = { name: this.t(name), exact: true }
    await this.settled()
    await this.tabTo(within.getByRole('button', named).or(within.getByRole('link', named)))
    await this.keys('Enter')
  }

  async type(label, text) {
    await this.tabTo(this.front.getByLabel(this.t(label)).and(this.page.locator('input, textarea, [contenteditable]')))
    await this.keys('ControlOrMeta+a')
    await this.page.keyboard.insertText(text)
  }

  async logIn(user) {
    await this.type('User name', user)
    await this.type('Password', password)
    await this.keys('Enter')
    await this.gone('input[type=password]')
  }

  /** Follows a link from outside, such as a bookmark. */
  async visit(page, params = {}) {
    await this.page.evaluate(changeHash, `#/${page}?${new URLSearchParams(params)}`)
    await this.settled()
  }

  async sees(text, within = this.front) {
    try {
      await within.getByText(this.t(text)).filter({ visible: true }).first().waitFor()
    } catch (error) {
      assert.fail(`${error.message}\nThe page shows:\n${await this.front.innerText()}\n${this.problems}`)
    }
  }

  gone(selector) {
    return this.page.locator(selector).first().waitFor({ state: 'detached' })
  }

  settled() {
    return until(() => this.page.evaluate(() => !!document.querySelector('h1') && !document.querySelector('[aria-busy=true]')))
  }

  /** A headless browser has no tabs in the background, so this tells the page what a browser would. */
  setHidden(value) {
    return this.page.evaluate((value) => {
      Object.defineProperty(document, 'hidden', { value, configurable: true })
      document.dispatchEvent(new Event('visibilitychange'))
    }, value)
  }

  /** What axe finds by the rules of WCAG 2.2 AA and by its best practices. */
  async violations() {
    if (!(await this.page.evaluate(() => 'axe' in window))) await this.page.evaluate(axe)
    const options = {
      runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'],
      resultTypes: ['violations'],
      preload: false,
    }
    const found = await this.page.evaluate(async (options) => (await window.axe.run(options)).violations, options)
    return found.map(({ id, nodes: [node] }) => `${id}: ${node.html.slice(0, 200)}: ${node.failureSummary}`)
  }

  async close() {
    await this.page.close()
    assert.deepEqual(this.problems, [])
  }
}

/** A cluster and a tab on it that last as long as a test. */
export async function setUp(test, { size, name, flags, prepare, ...options } = {}) {
  const cluster = await Cluster.start({ size, name, flags })
  test.after(() => cluster.stop())
  await prepare?.(cluster)
  const tab = await Tab.open(cluster, options)
  test.after(() => tab.close())
  return { cluster, tab }
}
