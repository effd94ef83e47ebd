import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import { Cluster, patience, until } from './support/cluster.js'
import { Tab } from './support/tab.js'

test("the commands that the demo's console suggests work as shown", async (t) => {
  const cluster = await Cluster.start({ size: 0 })
  const demo = cluster.spawn('demo')
  const exited = once(demo, 'exit')
  t.after(() => {
    demo.kill('SIGTERM')
    demo.kill('SIGCONT')
    return exited
  })

  // Suspend the demo's script, so that its members and agents run undisturbed.
  const [, url] = await until(() => /Console: (\S+)\/console\//.exec(demo.output))
  demo.kill('SIGSTOP')
  const tab = await Tab.open({ url }, { at: 'queues' })
  t.after(() => tab.close())

  // The shell starts in an empty directory, and finds no program on its PATH.
  const home = cluster.directory()
  const run = (command) => {
    assert(command.includes(`--endpoints=${url}`), command)
    return execFileSync('/bin/sh', ['-c', command], { cwd: home, env: { HOME: home, PATH: home }, timeout: patience }).toString()
  }

  await t.test('an example', async () => {
    run(await tab.front.locator('.empty code').innerText())
    await tab.gone('.empty code')
    await tab.sees('mail')
  })

  await t.test('a copied command', async () => {
    await tab.visit('services')
    await tab.press('Copy as muster ctl')
    await tab.sees('Copied')
    assert.match(run(await tab.page.evaluate(() => navigator.clipboard.readText())), /web/)
  })
})
