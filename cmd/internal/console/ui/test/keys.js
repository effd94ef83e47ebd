import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import { base64, bin } from './support/cluster.js'
import { setUp } from './support/tab.js'

test('keys', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'keys' })

  async function edit(key, value) {
    await tab.visit('keys', { key, prefix: key })
    await tab.press('Edit')
    await tab.type('Value', value)
    await tab.press('Review')
  }

  async function confirm(verb) {
    await tab.press(verb, tab.page.getByRole('dialog'))
    await tab.gone('dialog')
  }

  await t.test('a save that meets another change shows both sides, and an overwrite keeps the lease', async () => {
    const lease = await cluster.lease()
    await cluster.put('shared', 'first', lease)
    await edit('shared', 'mine')
    await cluster.put('shared', 'theirs', lease)
    await tab.sees('theirs', tab.page.locator('main')) // the page below has heard of it, and the dialog must not adopt it
    await tab.press('Save')
    for (const line of ['- first', '+ theirs', '- theirs', '+ mine']) await tab.sees(line)
    assert.equal((await cluster.get('shared')).text, 'theirs')
    await confirm('Overwrite')
    const saved = await cluster.get('shared')
    assert.deepEqual([saved.text, saved.lease], ['mine', lease])
  })

  await t.test("an edit keeps Consul's flags, and does not revive those that a plain put has cleared", async () => {
    const record = '/muster/consul/flags/flagged'
    const put = (key, value) => ({ request_put: { key: base64(key), value: base64(value) } })
    async function flagsAfterEdit(text) {
      await edit('flagged', text)
      await confirm('Save')
      const [value, flags] = await Promise.all([cluster.get('flagged'), cluster.get(record)])
      assert.equal(value.text, text)
      return flags.mod_revision === value.mod_revision ? flags.text : '0'
    }
    await cluster.call('/v3/kv/txn', { success: [put('flagged', 'first'), put(record, '18446744073709551615')] })
    assert.equal(await flagsAfterEdit('second'), '18446744073709551615')
    await cluster.put('flagged', 'plain')
    await tab.sees('plain', tab.page.locator('.code'))
    assert.equal(await flagsAfterEdit('third'), '0')
    await cluster.ctl('del', 'flagged')
    await cluster.call('/v3/kv/deleterange', { key: base64(record) })
  })

  await t.test('a setting shows who uses which value, and its problem links to it', async () => {
    await cluster.put('limits', 'bad')
    const { header } = await cluster.call('/v3/kv/range', { key: base64('limits') })
    const stored = Number((await cluster.get('limits')).mod_revision)
    const lease = await cluster.lease()
    const report = (host, fields) =>
      cluster.put(`_muster/config/readers/limits#${host}`, JSON.stringify({ v: 1, host, program: 'shop', ...fields }), lease)
    const row = (host) => tab.page.getByRole('row').filter({ hasText: host })
    await report('old-host', { using: 1, error: 'trailing comma' })
    await report('new-host', { using: stored })
    await tab.visit('overview')
    await tab.press('limits', tab.page.locator('[data-kind=config_rejected] [data-field=links]'))
    await tab.sees('rejects the stored value: trailing comma', row('old-host'))
    await tab.sees('stored value', row('new-host'))

    const offer = { v: 1, value: base64('good'), cluster: header.cluster_id, base: stored, due: Math.floor(Date.now() / 1000) }
    await cluster.put('_muster/config/next/limits', JSON.stringify(offer))
    await report('new-host', { using: Number((await cluster.get('_muster/config/next/limits')).create_revision) })
    await tab.sees('1 of 2 readers use it')
    await tab.sees('offered value', row('new-host'))
    await cluster.ctl('del', '_muster/config/', '--prefix')
  })

  await t.test('a key is created, deleted, seen in the past and restored', async () => {
    await tab.press('New key')
    await tab.type('Key', 'shared-id')
    await tab.type('Value', '{"id":12345678901234567891}')
    await tab.press('Review')
    await confirm('Save')
    await tab.sees('12345678901234567891')
    await tab.press('Delete')
    await confirm('Delete')
    await tab.sees('The key does not exist')
    await tab.settled()
    await tab.tabTo(tab.page.getByRole('slider'))
    await tab.keys('ArrowLeft')
    await tab.sees('12345678901234567891')
    await tab.sees('shared-id', tab.page.locator('.tree'))
    await tab.press('Restore')
    await confirm('Save')
    assert.equal((await cluster.get('shared-id')).text, '{"id":12345678901234567891}')
  })

  await t.test('a difference shows distant changes in a long value, and little else', async () => {
    const lines = Array.from({ length: 5000 }, (_, i) => `line ${i}`)
    await cluster.put('long', lines.join('\n'))
    await cluster.put('long', lines.with(4990, 'changed').toSpliced(5, 1).concat('added').join('\n'))
    await tab.visit('keys', { key: 'long', prefix: 'long' })
    await tab.press('Diff')
    await tab.sees('+ added')
    assert.deepEqual(await tab.front.locator('.good, .bad').allInnerTexts(), ['- line 5', '- line 4990', '+ changed', '+ added'])
    await confirm('Close')
  })

  await t.test('bytes that are no text survive an edit', async () => {
    const key = Buffer.from([0xff, 0, 0x5c])
    await cluster.put(key, Buffer.from([0xfe]))
    await edit('\\xff\\x00\\\\', 'fe 0d 0a')
    await confirm('Save')
    assert.equal((await cluster.get(key)).value, base64([0xfe, 13, 10]))
  })

  await t.test('deleting a folder takes the keys that were counted and no neighbour', async () => {
    for (const key of ['test', 'test/a', 'test2/a']) await cluster.put(key, 'v')
    await tab.visit('keys', { folder: 'test/' })
    await tab.press('Delete folder')
    await tab.sees('will be deleted: 1')
    await cluster.put('test/b', 'v')
    await tab.press('Delete')
    await tab.sees('Nothing was deleted')
    await tab.sees('will be deleted: 2')
    await confirm('Delete')
    assert.deepEqual((await cluster.ctl('get', 'test', '--prefix', '--keys-only')).match(/\S+/g), ['test', 'test2/a'])
  })

  await t.test('a long folder is paged, and a search finds what is on a later page', async () => {
    await Promise.all(Array.from({ length: 60 }, (_, i) => cluster.put(`many/k${100 + i}`, '')))
    await tab.visit('keys', { prefix: 'many/' })
    await tab.tabTo(tab.page.getByRole('link', { name: 'k100' }))
    await tab.keys('End')
    await tab.press('Next')
    await tab.sees('k159')
    assert.equal(await tab.page.locator('.node').count(), 10)
    await tab.keys('/', ...'157')
    await tab.gone('text=k159')
    await tab.sees('k157')
  })

  await t.test('a compacted revision is explained', async () => {
    const revision = await cluster.put('shared', 'last')
    await cluster.call('/v3/kv/compaction', { revision })
    await tab.visit('keys', { key: 'shared', rev: 2 })
    await tab.sees('This revision has been compacted')
    await tab.sees(`Compacted before ${revision}`)
  })

  await t.test('a copied command does in a shell what the dialog shows', async () => {
    const [key, value] = [`-it's $HOME`, 'a "b" `c` \\n !\n世界']
    await cluster.put(key, '')
    await edit(key, value)
    await tab.press('Copy as muster ctl')
    await tab.sees('Copied')
    const command = await tab.page.evaluate(() => navigator.clipboard.readText())
    assert(command.includes(`--endpoints=${cluster.url}`), command)
    execFileSync('bash', ['--norc', '-c', command], { env: { PATH: `${bin}:${process.env.PATH}` } })
    assert.equal((await cluster.get(key)).text, value)
  })
})
