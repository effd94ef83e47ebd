import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { setUp } from './support/tab.js'

test('a folder', async (t) => {
  const { cluster, tab } = await setUp(t, { at: 'keys', timezoneId: 'Asia/Tokyo' })
  const contents = async (folder) => (await cluster.ctl('get', folder, '--prefix')).split(/\s+/).join(' ').trim()

  async function apply(expected) {
    await tab.press('Apply changes')
    await tab.sees(expected)
  }

  async function close() {
    await tab.press('Close')
    await tab.gone('dialog')
  }

  await t.test('that was deleted comes back, after a conflict, and the undo can be reversed', async () => {
    await cluster.put('/shop/db/host', 'db1')
    await cluster.put('/shop/limit', '5')
    await cluster.put('/shop/lock', '', await cluster.lease())
    await cluster.ctl('del', '/shop/', '--prefix')
    await tab.press('Deleted')
    await tab.press('/shop/ Folder')
    await tab.press('Undo changes')
    await tab.type('Time or revision', '2020-01-01 09:00')
    await tab.keys('Enter')
    await tab.sees(/Jan 1, 2020, 09:00:00 is before the cluster was created/)
    await tab.press(/^Just before the deletion/)
    await tab.press('Preview')
    await tab.sees('+ db1')
    await tab.sees('had a lease at that time: 1 (/shop/lock)')
    assert.deepEqual(await tab.violations(), [])

    await cluster.put('/shop/limit', '6')
    await apply('Another client changed /shop/limit after the preview')
    assert.equal(await contents('/shop/'), '/shop/limit 6')
    await tab.press('Preview again')
    await tab.sees('- 6')
    await apply('All changes were made.')
    assert.equal(await contents('/shop/'), '/shop/db/host db1 /shop/limit 5')

    await cluster.put('/shop/db/host', 'db2')
    await cluster.put('/shop/new', '1')
    await tab.press('Reverse these changes')
    await tab.sees('changed again later: 1 (/shop/db/host)')
    await apply('All changes were made.')
    assert.equal(await contents('/shop/'), '/shop/db/host db2 /shop/limit 6 /shop/new 1')
    await close()
  })

  await t.test('is exported as by ctl, and imported into an empty folder', async () => {
    await cluster.put('/shop/bytes', Buffer.from([0xff, 13, 10]))
    await tab.visit('keys', { folder: '/shop/' })
    const [download] = await Promise.all([tab.page.waitForEvent('download'), tab.press('Export')])
    assert.equal(readFileSync(await download.path(), 'utf8'), await cluster.ctl('export', '/shop/'))

    await tab.visit('keys', { prefix: '/copy/' })
    await tab.press('Import')
    await tab.front.getByLabel('File', { exact: true }).setInputFiles(await download.path())
    await tab.press('Preview')
    await tab.sees('The file has keys outside /copy/')
    await tab.tabTo(tab.front.getByRole('checkbox', { name: 'Move the keys' }))
    await tab.keys('Space')
    await tab.press('Preview')
    await apply('All changes were made.')
    assert.equal((await cluster.get('/copy/bytes')).value, (await cluster.get('/shop/bytes')).value)
    await close()
  })
})
