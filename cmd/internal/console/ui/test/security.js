// The rules that need a browser. Those about hosts, origins and guessed passwords are in cmd/muster/server/console_test.go.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { password, until } from './support/cluster.js'
import { setUp } from './support/tab.js'

const throughProxy = { 'X-Forwarded-For': '192.0.2.9' }

test('a user with few rights, on another host', async (t) => {
  async function prepare(cluster) {
    await cluster.addUser('ann', 'shop', '/shop/')
    await cluster.put('/shop/open', 'yes')
    await cluster.put('/vault/pin', '4711')
    await cluster.turnUsersOn()
  }
  const { cluster, tab } = await setUp(t, { prepare, at: 'keys', extraHTTPHeaders: throughProxy })

  await t.test('needs the right password', async () => {
    await tab.type('User name', 'ann')
    await tab.type('Password', 'wrong')
    await tab.keys('Enter')
    await tab.sees('The user name or the password is wrong.')
    await tab.logIn('ann')
  })

  await t.test('sees only what the roles allow', async () => {
    await tab.sees('shop/')
    assert.doesNotMatch(await tab.front.innerText(), /vault/)
    await tab.visit('keys', { key: '/vault/pin' })
    await tab.sees('Your roles do not allow this')
    for (const [page, text] of Object.entries({
      top: /permission/i,
      services: 'do not allow listing',
      live: 'do not allow',
      access: 'prefix /shop/',
    })) {
      await tab.visit(page)
      await tab.sees(text)
    }
  })

  await t.test('has a token that is stored only for its tab, and is in no cookie or URL', async () => {
    const token = tab.requests.map((request) => request.headers().authorization).findLast(Boolean)
    assert(token)
    assert.deepEqual(await tab.page.context().cookies(), [])
    assert.equal(await tab.page.evaluate(() => localStorage.length), 0)
    assert.deepEqual(await tab.page.evaluate(() => Object.values(sessionStorage)), [token])
    for (const url of [tab.page.url(), ...tab.requests.map((request) => request.url())]) {
      assert(url.startsWith(`${cluster.url}/`) && !decodeURIComponent(url).includes(token), url)
    }
  })

  await t.test('stays logged in after a reload', async () => {
    await tab.page.reload()
    await tab.sees('Log out ann', tab.page)
  })

  await t.test('keeps an unsaved edit when the login ends', async () => {
    await tab.visit('keys', { key: '/shop/open' })
    await tab.press('Edit')
    await tab.type('Value', 'draft')
    await cluster.call('/v3/auth/user/changepw', { name: 'ann', password })
    await tab.setHidden(true)
    await tab.setHidden(false)
    await tab.logIn('ann')
    await tab.press('Review')
    await tab.press('Save')
    await tab.gone('dialog')
    assert.equal((await cluster.get('/shop/open')).text, 'draft')
  })

  await t.test('logs out', async () => {
    await tab.press('Log out ann', tab.page)
    await tab.sees('User name')
    assert.equal(await tab.page.evaluate(() => sessionStorage.length), 0)
  })

  await t.test('is protected from inline scripts, and these tests notice a violation', async () => {
    await tab.page.evaluate(() => document.head.append(Object.assign(document.createElement('script'), { text: 'window.ran = true' })))
    assert.match(await until(() => tab.problems.pop()), /script-src/)
    assert.equal(await tab.page.evaluate(() => window.ran), undefined)
  })
})

for (const [mode, extraHTTPHeaders, notice] of [
  ['read-only', {}, '--console=read-only'],
  ['auto', throughProxy, 'authentication is off and you are on another host'],
  ['full', throughProxy],
]) {
  test(`--console=${mode} ${notice ? 'offers no change and says why' : 'offers changes to other hosts'}`, async (t) => {
    const prepare = (cluster) => cluster.put('k', 'v')
    const { cluster, tab } = await setUp(t, { flags: [`--console=${mode}`], extraHTTPHeaders, prepare, at: 'keys?key=k' })
    await until(() => cluster.members[0].process.output.includes(`${cluster.url}/console/`))
    assert.equal(await tab.front.getByRole('button', { name: /^(New key|Edit|Delete)$/ }).count(), notice ? 0 : 3)
    if (notice) await tab.sees(notice)
  })
}
