// The pages say only what is true, and the dialogs do what they show. All of these tests share one member.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { base64, until } from './support/cluster.js'
import { entry, setHealth } from './support/incident.js'
import { setUp } from './support/tab.js'

const timeZone = 'Asia/Tokyo'
const clock = (when) => new Date(when).toLocaleTimeString('en', { timeZone, hourCycle: 'h23' })
const hexID = (lease) => BigInt(lease).toString(16)

/** One instance fails and recovers, and then two others fail in turn. Returns the incidents, the newest first. */
async function stageFailures(cluster) {
  const incidents = async (filter) => (await cluster.call(`/v1/inspect/events?kind=incident&${filter}`)).events
  for (const n of [1, 2, 3]) await cluster.register('pay', `pay-${n}`, { node: `p${n}` })
  await setHealth(cluster, 'pay', 'pay-3', 'critical', 'disk full')
  await until(async () => (await incidents('host=p3')).length > 0)
  await setHealth(cluster, 'pay', 'pay-3', 'passing')
  await until(async () => (await incidents('host=p3'))[0].state === 'ended')

  await setHealth(cluster, 'pay', 'pay-2', 'critical', 'out of memory')
  await until(async () => (await incidents('host=p2')).length > 0)
  await setHealth(cluster, 'pay', 'pay-1', 'critical', 'no database')
  await until(async () => (await incidents('host=p1')).length > 0)

  return incidents('service=pay')
}

test('the console is accurate', async (t) => {
  const { cluster, tab } = await setUp(t, { user: 'root', timezoneId: timeZone, prepare: (started) => started.turnUsersOn() })
  const rows = () => tab.front.locator('tbody tr').allInnerTexts()
  const remove = async (key) => (await cluster.call('/v3/kv/deleterange', { key: base64(key) })).header.revision
  const timeOf = async (rev) => (await cluster.call(`/v1/inspect/revision?rev=${rev}`)).time

  async function confirm(verb) {
    await tab.press(verb)
    await tab.gone('dialog')
  }

  async function shows(text, page, params) {
    await tab.visit(page, params)
    await tab.sees(text)
  }

  await t.test('an empty page says whether nothing exists or nothing matches', async () => {
    const nothing = { locks: 'No lock is held.', elections: 'No elections.', queues: 'No queues.', topics: 'No topics.' }
    for (const [page, text] of Object.entries(nothing)) {
      await shows(text, page)
      await shows('Nothing matches.', page, { prefix: 'x' })
    }
    await shows('No hosts.', 'hosts')
    await shows('No leases.', 'leases')
    await shows('No instances.', 'services', { service: 'web' })
    await shows('No events in this period.', 'history', { since: '2020-01-01', until: '2020-01-02' })
    await shows('Nothing matches.', 'history', { host: 'x' })
  })

  // A member takes seconds to record each step, so the other tests run meanwhile.
  const staged = stageFailures(cluster)
  staged.catch(() => {})

  await t.test('granting Write keeps Read, and the names of users and roles are trimmed', async () => {
    await tab.visit('access')
    await tab.press('Add user')
    for (const label of ['User name', 'Password', 'Repeat the password']) await tab.type(label, ' ')
    await tab.press('Save')
    await tab.sees('Enter a name.')
    await tab.type('User name', ' bob ')
    await confirm('Save')
    await tab.press('Add role')
    await tab.type('Name', 'app ')
    await confirm('Save')
    assert.deepEqual((await cluster.call('/v3/auth/user/list', {})).users, ['bob', 'root'])

    await cluster.ctl('role', 'grant-permission', 'app', 'read', '/app/', '--prefix')
    for (const prefix of ['/app/', '/app/logs/']) {
      await tab.press('Grant permission')
      await tab.front.getByLabel('Access').selectOption('write')
      await tab.type('Prefix', prefix)
      if (prefix === '/app/') await tab.sees('The role keeps the permission')
      await confirm('Grant')
    }
    await tab.sees('Read and write · prefix /app/')
    await tab.sees(/^Write · prefix \/app\/logs\//)
  })

  await t.test('undo offers the deletion that it can reverse', async () => {
    await cluster.put('/shop/limit', '5')
    const deleted = await remove('/shop/limit')
    await cluster.put('/shop/lock', '', await cluster.lease())
    await remove('/shop/lock')
    await tab.visit('keys', { prefix: '/shop/' })
    await tab.press('Undo changes')
    await tab.press(/^Just before the deletion/)
    assert.equal(await tab.front.getByLabel('Time or revision').inputValue(), String(deleted - 1))
    await confirm('Cancel')
  })

  await t.test('the refusal of a typed time keeps its examples', async () => {
    await tab.visit('keys', { prefix: '/shop/' })
    await tab.press('Undo changes')
    await tab.type('Time or revision', 'Jan 8 20:00')
    await tab.page.keyboard.press('Enter')
    await tab.sees('14:05, 2026-03-01T14:05:00Z, or 10m')
    await confirm('Cancel')
    await shows('14:05, 2026-03-01T14:05:00Z, or 10m', 'explain', { kind: 'key', name: 'x', at: 'Jan 8 20:00' })
  })

  await t.test("a folder's actions follow a newly typed prefix", async () => {
    for (const key of ['/old/a', '/new/a']) await cluster.put(key, '')
    await tab.visit('keys', { folder: '/old/' })
    await tab.type('Prefix', '/new/')
    await tab.press('Import')
    await tab.sees('Import into /new/')
    await confirm('Cancel')
    await tab.press('Delete folder')
    await tab.sees('will be deleted: 1')
    await confirm('Delete')
    assert.deepEqual([Boolean(await cluster.get('/old/a')), Boolean(await cluster.get('/new/a'))], [true, false])
  })

  await t.test('revoking a lease checks its keys again', async () => {
    const lease = await cluster.lease()
    await cluster.put('first', '', lease)
    await tab.visit('leases', { lease: hexID(lease) })
    await tab.press('Revoke')
    await tab.sees('deleted with it: 1')
    await cluster.put('second', '', lease)
    await tab.press('Revoke')
    await tab.sees('Nothing was revoked')
    await tab.sees('deleted with it: 2')
    assert(await cluster.get('second'))
    await confirm('Revoke')
    assert.equal(await cluster.get('second'), undefined)
  })

  await t.test("a holder's age excludes its wait", async () => {
    const leases = [await cluster.lease(), await cluster.lease()]
    for (const lease of leases) await cluster.put(`nightly/${hexID(lease)}`, '', lease)
    const released = await remove(`nightly/${hexID(leases[0])}`)
    await shows('Holder', 'locks')
    assert.equal(await tab.front.locator('tbody time').getAttribute('datetime'), await timeOf(released))
  })

  await t.test('a drain lasts 1d, and its end is shown in local time', async () => {
    await cluster.register('db', 'db-1', { node: 'd1' })
    await tab.visit('services', { service: 'db' })
    await tab.press('Drain')
    for (const refused of ['1w', '0', '367d']) {
      await tab.type('Duration', refused)
      await Promise.all([tab.page.waitForResponse((answer) => answer.status() === 400), tab.press('Drain')])
      await tab.sees('Enter a duration from 1s to 366d')
    }
    await tab.type('Duration', '1d')
    await confirm('Drain')
    const { override } = await cluster.call('/v1/services/db/instances/db-1')
    assert(Math.abs(override.until - Date.now() / 1000 - 86_400) < 600)

    await until(async () => (await cluster.call('/v1/inspect/events?service=db&kind=change')).events.length > 0)
    const end = new RegExp(`until .*${clock(1000 * override.until)}`)
    await shows(end, 'history', { service: 'db' })
    await shows(end, 'explain', { kind: 'service', name: 'db' })
  })

  await t.test('a typed time is local, and a key or a value that looks like a time is left alone', async () => {
    for (const at of ['2020-01-01', '2020/1/1 12:00 AM', 'Jan 1, 2020, 00:00:00']) {
      await tab.visit('members')
      await shows('As of revision', 'explain', { kind: 'key', name: 'x', at })
      const asked = new URL(tab.requests.findLast((request) => request.url().includes('/explain/')).url())
      assert.equal(asked.searchParams.get('at'), '2019-12-31T15:00:00.000Z', at)
    }
    const stamp = '2020-01-01T00:00:00Z'
    await cluster.put(stamp, stamp)
    await shows('In short', 'explain', { kind: 'key', name: stamp })
    await tab.sees(stamp)
    assert.doesNotMatch(await tab.front.innerText(), /Jan 1, 2020/)
  })

  await t.test('failing instances come first, and a link to one that has left says so', async () => {
    for (let i = 10; i < 22; i++) await cluster.register('web', `web-${i}`)
    await setHealth(cluster, 'web', 'web-20', 'warning', 'slow')
    await setHealth(cluster, 'web', 'web-21', 'critical', 'broken')
    await tab.visit('services', { service: 'web' })
    await until(async () => /^web-21.*web-20.*web-10/s.test(String(await rows())))
    await shows('Nothing matches.', 'services', { service: 'web', q: 'x' })
    await shows('The instance web-9 has left', 'services', { service: 'web', instance: 'web-9' })
    assert.equal(await tab.front.getByRole('heading', { name: /^web-/ }).count(), 0)
  })

  await t.test('a silent host is not shown as up', async () => {
    await cluster.register('mail', 'mail-1', { node: 'quiet' })
    const { lease } = await cluster.get('/muster/v1/inst/default/mail/mail-1')
    await tab.visit('hosts', { state: 'up' })
    await tab.sees('quiet')
    // A member writes this mark after several seconds of silence.
    await cluster.put(`/muster/v1/suspect/${hexID(lease).padStart(16, '0')}`, '{"v":1,"early":true}')
    await tab.sees('Silent 1')
    assert.doesNotMatch(String(await rows()), /quiet/)
    await tab.press('Silent 1')
    await until(async () => /^quiet\s+Silent/.test(String(await rows())))
    await shows('The cluster no longer hears this host.', 'hosts', { host: 'quiet' })
    assert.equal(await tab.front.getByText('Up', { exact: true }).count(), 0)
  })

  await t.test("an incident keeps its cause, and appears in the history of each instance's host", async () => {
    const [third, second, first] = await staged
    await shows('disk full', 'history', { service: 'pay', kind: 'incident' })
    const causes = `${clock(third.time)}.*no database.*${clock(second.time)}.*out of memory.*${clock(first.time)}.*disk full`
    assert.match(String(await rows()), new RegExp(causes, 's'))
    await tab.visit('history', { host: 'p1', kind: 'incident' })
    await until(async () => /^(?!.*(disk full|out of memory)).*no database/s.test(String(await rows())))

    await tab.visit('overview')
    const problem = entry(tab, 'service_degraded', { service: 'pay' })
    await tab.sees('out of memory', problem)
    const since = await problem.locator('[data-field=since] time').getAttribute('datetime')
    const { instances } = await cluster.call('/v1/inspect/service?name=pay')
    assert(Date.parse(since) < Date.parse(instances[0].since), 'the problem is dated by the later failure')
  })

  await t.test("a key's empty history names compaction once there was one", async () => {
    await shows(/no trace of this key\.$/, 'keys', { key: 'gone' })
    await cluster.put('gone', '')
    await remove('gone')
    await cluster.put('later', '')
    await cluster.ctl('compaction', String(await remove('later')))
    await tab.visit('members')
    await shows('the history was compacted', 'keys', { key: 'gone' })
  })

  await t.test('an empty page says if the user may not read what it would show', async () => {
    await cluster.addUser('ann', 'team', '/team/')
    await tab.press('Log out root', tab.page)
    await tab.logIn('ann')
    for (const page of ['keys', 'locks', 'elections', 'queues', 'topics']) {
      await shows('There is nothing here that you may read.', page)
      await shows('Nothing that you may read matches.', page, { prefix: '/t' })
      await shows('Your roles do not allow reading anything here.', page, { prefix: '/old/' })
    }
    await shows('Nothing matches.', 'keys', { prefix: '/team/' })
    await shows('Your roles do not allow reading anything here.', 'keys', { prefix: '/shop/', view: 'deleted' })
    await shows('Your roles do not allow reading anything here.', 'hosts')
    await shows('There is nothing here that you may read.', 'leases')
    await shows('Your roles do not allow this.', 'live', { prefix: '/old/' })
    assert.doesNotMatch(await tab.front.innerText(), /No changes yet/)
    await shows('No changes yet.', 'live', { prefix: '/team/' })
  })
})
