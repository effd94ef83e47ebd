// Serves the built site on loopback, and opens it in the system's Chromium.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { delimiter, extname, join } from 'node:path'
import { type BrowserContextOptions, chromium, type Page } from 'playwright-core'
import { base, output } from '../src/paths.ts'

const types: Record<string, string> = {
  '.css': 'text/css',
  '.html': 'text/html',
  '.js': 'text/javascript',
  '.svg': 'image/svg+xml',
}

const server = createServer(async (request, response) => {
  const path = new URL(request.url!, 'http://localhost').pathname.replace(/\/$/, '/index.html')
  const file = join(output, path.slice(base.length))
  if (!path.startsWith(base) || !existsSync(file)) {
    response.writeHead(404).end()
    return
  }
  response.writeHead(200, { 'content-type': types[extname(file)] ?? 'application/octet-stream' })
  response.end(await readFile(file))
})
await once(server.listen(0, '127.0.0.1'), 'listening')

/** The address of the site's first page. */
export const home = `http://127.0.0.1:${(server.address() as AddressInfo).port}${base}`

const executablePath =
  process.env.CHROMIUM ??
  ['chromium-headless-shell', 'chromium']
    .flatMap((program) => process.env.PATH!.split(delimiter).map((folder) => join(folder, program)))
    .find(existsSync)
assert(executablePath, 'install chromium, or name its program in the variable CHROMIUM')

// The browser resolves no name, so the site is always tested offline.
const browser = await chromium.launch({
  executablePath,
  args: ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
})

export async function closeBrowser(): Promise<void> {
  await browser.close()
  server.close()
}

/** Passes a new tab to visit, and fails if a page reports an error or asks for anything outside the site. */
export async function withTab(options: BrowserContextOptions, visit: (tab: Page) => Promise<void>): Promise<void> {
  const tab = await browser.newPage(options)
  const faults: string[] = []
  tab.on('pageerror', (error) => faults.push(`${tab.url()}: ${error.message}`))
  tab.on('console', (message) => message.type() === 'error' && faults.push(`${tab.url()}: ${message.text()}`))
  tab.on('request', (request) => request.url().startsWith(home) || faults.push(`requested ${request.url()}`))

  try {
    await visit(tab)
  } finally {
    await tab.close()
    assert.deepEqual(faults, []) // a fault explains a failed visit better than its timeout
  }
}

/** Opens a page, and waits until it reacts to the reader. */
export async function open(tab: Page, path: string): Promise<void> {
  await tab.goto(home + path)
  await tab.locator('.VPSwitchAppearance[title^=Switch]').first().waitFor({ state: 'attached' })
}
