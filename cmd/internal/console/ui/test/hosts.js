import assert from 'node:assert/strict'
import { test } from 'node:test'
import { base64, until } from './support/cluster.js'
import { setHealth } from './support/incident.js'
import { setUp } from './support/tab.js'

test('hosts and services', async (t) => {
  const { cluster, tab } = await setUp(t, { user: 'root', prepare: (started) => started.turnUsersOn() })
  const [shipping] = await Promise.all([
    cluster.startAgent('h1', [{ name: 'Shipping_API', ports: { http: 8080 } }], '192.0.2.11'),
    cluster.startAgent('idle', [], '192.0.2.12'),
    cluster.register('web', 'web-2', { node: 'h2', addr: '192.0.2.22', tags: ['canary'] }),
    cluster.register('web', 'web-3', { node: 'h3' }),
    cluster.register('db', 'db-2', { node: 'h2' }),
  ])
  const names = () => tab.page.locator('td:first-child a').allInnerTexts()
  const lists = (...expected) => until(async () => String(await names()) === String(expected))
  const row = (name) => tab.page.getByRole('row').filter({ has: tab.page.getByRole('link', { name, exact: true }) })
  const warning = tab.page.locator('[data-warning=last-instance]')
  const service = (await cluster.call('/v1/inspect/host?name=h1')).instances[0].service

  await t.test('the search finds a host without services', async () => {
    await tab.visit('hosts', { q: 'idl' })
    await lists('idle')
    await tab.press('idle')
    await tab.sees('192.0.2.12')
    await tab.sees((await cluster.call('/v1/inspect/host?name=idle')).host.release)
  })

  await t.test('services are found by original name, host, address and tag', async () => {
    await tab.visit('services')
    for (const [text, found] of Object.entries({
      Shipping_API: [service],
      h2: ['db', 'web'],
      '192.0.2.22': ['web'],
      none: [],
      canary: ['web'],
    })) {
      await tab.type('Search by name', text)
      await lists(...found)
    }
  })

  await t.test('a drain warns only about the last serving instance', async () => {
    for (const [page, params, expected] of [
      ['services', { service: 'web' }],
      ['services', { service: 'db' }, /last serving instance of db/],
      ['hosts', { host: 'h3' }],
      ['hosts', { host: 'h2' }, /: db$/],
    ]) {
      await tab.visit(page, params)
      await tab.press('Drain')
      await tab.sees('Reason')
      await tab.settled()
      assert.match(String(await warning.allInnerTexts()), expected ?? /^$/)
      await tab.keys('Escape')
    }
  })

  /** Returns the text of one kind of warning in the dialog of a page's first Drain button. */
  async function drainWarning(kind, page, params) {
    await tab.visit(page, params)
    await tab.press('Drain')
    await tab.sees('Reason')
    await tab.settled()
    const text = String(await tab.page.locator(`[data-warning=${kind}]`).allInnerTexts())
    await tab.keys('Escape')
    return text
  }

  await t.test('a drain warns about the last healthy instance of a protected service', async () => {
    await cluster.ctl('service', 'set', 'web', '--protect-threshold=0.6')
    await setHealth(cluster, 'web', 'web-3', 'critical', 'disk full')
    assert.match(await drainWarning('last-instance', 'services', { service: 'web', q: 'h2' }), /last healthy instance of web/)
    assert.match(await drainWarning('last-instance', 'hosts', { host: 'h2' }), /: db,.*last healthy.*: web$/)
    assert.equal(await drainWarning('last-instance', 'hosts', { host: 'h3' }), '')
    await setHealth(cluster, 'web', 'web-3', 'passing', '')
  })

  await t.test('a drain shows the setting that it replaces', async () => {
    await cluster.ctl('node', 'drain', 'h2', '--maintenance', '--for=72h', '--reason=new disk')
    assert.match(await drainWarning('replaces-override', 'hosts', { host: 'h2' }), /Maintenance.*until .*\d.* new disk/s)
    assert.equal(await drainWarning('replaces-override', 'services', { service: 'db' }), '')
    await cluster.ctl('node', 'resume', 'h2')
    await cluster.ctl('service', 'drain', 'db/db-2', '--for=72h', '--reason=reindex')
    assert.match(await drainWarning('replaces-override', 'services', { service: 'db' }), /Draining.*until .*\d.* reindex/s)
    await cluster.ctl('service', 'resume', 'db/db-2')
  })

  await t.test('the drain of a stopped instance can be extended and ended', async () => {
    await cluster.register('mail', 'mail-1', { node: 'h3' })
    await cluster.ctl('service', 'drain', 'mail/mail-1', '--for=5m', '--reason=new disk')
    await cluster.ctl('service', 'deregister', 'mail/mail-1')
    const end = async () => JSON.parse(await cluster.ctl('get', '/muster/v1/ovr/default/mail/mail-1', '--print-value-only')).until_unix
    const before = await end()
    await tab.visit('services', { service: 'mail' })
    await tab.sees('new disk')
    await tab.press('Extend drain')
    await tab.sees('Reason')
    await tab.settled()
    await tab.press('Drain')
    await until(async () => (await end()) > before + 3000)
    await tab.page.getByRole('dialog').waitFor({ state: 'hidden' })
    await tab.press('Resume')
    await tab.sees('Resuming ends your own setting')
    await tab.press('Resume')
    await tab.page.getByRole('dialog').waitFor({ state: 'hidden' })
    assert.equal(await end(), before) // the other author's drain holds
    await tab.press('Resume')
    await tab.sees('Resuming ends the current setting:')
    await tab.press('Resume')
    await tab.page.getByRole('table', { name: 'Stopped during a drain' }).waitFor({ state: 'hidden' })
  })

  await t.test('an instance of a drained host offers to resume the host', async () => {
    const buttons = tab.front.getByRole('button', { name: /^Resume/ })
    // The table and the instance's card have the same buttons.
    const offers = (...labels) => until(async () => String(await buttons.allInnerTexts()) === String([...labels, ...labels]))
    await cluster.ctl('node', 'drain', 'h2', '--maintenance')
    await tab.visit('services', { service: 'db' })
    await offers('Resume host')
    await cluster.ctl('service', 'drain', 'db/db-2', '--reason=node h2: slow')
    await offers('Resume', 'Resume host')
    await tab.press('Resume host')
    await tab.sees('Resume h2')
    await tab.press('Resume', tab.page.getByRole('dialog'))
    await tab.sees('Draining', row('db-2'))
    await offers('Resume')
    await cluster.ctl('service', 'resume', 'db/db-2')
  })

  await t.test('the dialog that resumes shows the current setting', async () => {
    const setting = tab.page.locator('[data-warning=replaces-override]')
    await cluster.ctl('node', 'drain', 'h2', '--reason=reboot')
    await tab.visit('hosts', { host: 'h2' })
    await tab.press('Resume')
    await tab.sees('reboot', setting)
    await cluster.ctl('node', 'drain', 'h2', '--maintenance', '--reason=new disk')
    await tab.sees('new disk', setting)
    await tab.sees('Maintenance', setting)
    await tab.keys('Escape')
    await cluster.ctl('node', 'resume', 'h2')
  })

  await t.test('a host is drained, explained and resumed', async () => {
    await tab.visit('hosts', { host: 'h3' })
    await tab.press('Drain')
    await tab.type('Reason', 'new kernel')
    await tab.press('Drain')
    await tab.sees(/out of traffic until .*\d.* new kernel/)
    await tab.press('Explain')
    await tab.sees('new kernel', tab.page.locator('.timeline'))
    await tab.visit('hosts', { host: 'h3' })
    await tab.press('Resume')
    await tab.press('Resume', tab.page.getByRole('dialog'))
    await tab.sees('Passing')
  })

  await t.test('warning, protected and vanished services do not look healthy', async () => {
    await cluster.ctl('service', 'set', 'db', '--protect-threshold=0.5')
    await setHealth(cluster, 'db', 'db-2', 'critical', 'disk full')
    await setHealth(cluster, 'web', 'web-2', 'warning', 'slow')
    await cluster.loseHost('h1', shipping)
    await tab.visit('services')
    for (const [name, status] of Object.entries({ db: 'Protected', web: 'Warning', [service]: 'Vanished' }))
      await tab.sees(status, row(name))
    await lists(service, 'db', 'web')
    await tab.type('Search by name', 'H1')
    await lists(service)
  })

  await t.test('a vanished service is found by its original name', async () => {
    await tab.type('Search by name', 'Shipping_DB')
    await lists()
    await tab.type('Search by name', 'Shipping_API')
    await lists(service)
    await tab.type('Search by name', '库存-api')
    await lists()
  })

  await t.test('a vanished service is found by a name in another script, and by its last address and tags', async () => {
    const agent = await cluster.startAgent('h9', [{ name: '订单', tags: ['Blue'], ports: { http: 8080 } }], '192.0.2.19')
    const label = (await cluster.call('/v1/inspect/host?name=h9')).instances[0].service
    await cluster.loseHost('h9', agent)
    await until(() => cluster.get(`/muster/vanished/default/${label}`))
    for (const text of ['订单', '192.0.2.19', 'blue']) {
      await tab.type('Search by name', 'nothing')
      await lists()
      await tab.type('Search by name', text)
      await lists(label)
    }
    await tab.sees('订单', row(label))
    await cluster.call('/v1/nodes/h9', undefined, 'DELETE')
  })

  await t.test('the dialog that forgets a host names the services that vanished with it', async () => {
    await cluster.put('/muster/vanished/shop/other', JSON.stringify({ v: 1, node: 'h10' }))
    await tab.visit('hosts', { host: 'h1' })
    await tab.press('Forget')
    assert.equal(
      await tab.page.locator('[data-warning=forgets-services]').innerText(),
      `These vanished services will be forgotten: ${service}`,
    )
    await tab.keys('Escape')
    await cluster.ctl('del', '/muster/vanished/shop/other')
  })

  await t.test('a drain does not hide an outage', async () => {
    await cluster.ctl('service', 'drain', 'db/db-2')
    await cluster.put(
      '/muster/vanished/default/db',
      JSON.stringify({ v: 1, since: new Date(), instance: 'db-2', node: 'h2', outage: true }),
    )
    await tab.visit('services')
    await tab.sees('Not serving', row('db'))
    await cluster.ctl('service', 'forget', 'db')
    await tab.sees('Withdrawn', row('db'))
    await cluster.ctl('service', 'resume', 'db/db-2')
  })

  await t.test('a lost host is found by its state, and keeps its services', async () => {
    await tab.visit('hosts')
    await tab.press('Lost 1')
    await lists('h1')
    await tab.press('h1')
    await tab.sees(service)
    assert.deepEqual(await tab.violations(), [])
  })

  await t.test('a malformed record does not break the list, which has pages', async () => {
    await cluster.put('/muster/hosts/broken', '{')
    await Promise.all(Array.from({ length: 50 }, (_, i) => cluster.register('many', `i${i}`, { node: `n${100 + i}` })))
    await tab.visit('hosts')
    await tab.sees('Unknown', row('broken'))
    await tab.front.getByRole('button', { name: 'Next' }).press('Enter')
    await lists('n145', 'n146', 'n147', 'n148', 'n149')
  })

  await t.test('explain shows what a write changed', async () => {
    await cluster.put('config', 'a: 1\nb: 2\n')
    await cluster.put('config', 'a: 1\nb: 3\n')
    await tab.visit('explain', { kind: 'key', name: 'config' })
    assert.deepEqual(await tab.page.locator('.diff').first().locator('.good, .bad').allInnerTexts(), ['- b: 2', '+ b: 3'])
    assert.equal(await tab.page.locator('.timeline .what > p').first().innerText(), 'The key was overwritten.')
  })

  await t.test('actions appear only when a role allows them', async () => {
    await cluster.addUser('ann', 'viewer')
    const grant = (permType, key, end) =>
      cluster.call('/v3/auth/role/grant', { name: 'viewer', perm: { permType, key: base64(key), range_end: base64(end) } })
    await tab.visit('overview')
    await tab.press('Log out root', tab.page)
    await tab.logIn('ann')
    await tab.sees('No problem was found in what your roles allow you to read.')
    await grant('READ', '/muster/', '/muster0')
    await tab.sees('The host h1 is lost')
    const actions = tab.front.getByRole('button', { name: /^(Drain|Resume|Forget)/ })
    for (const [page, params] of [
      ['overview'],
      ['hosts'],
      ['services', { service: 'web' }],
      ['services', { service }],
      ['hosts', { host: 'h1' }],
    ]) {
      await tab.visit(page, params)
      assert.equal(await actions.count(), 0, page)
    }
    await grant('READWRITE', '/muster/v1/ovr-node/', '/muster/v1/ovr-node0')
    await actions.waitFor()
    assert.deepEqual(await actions.allInnerTexts(), ['Drain'])

    await grant('READWRITE', '/muster/hosts/', '/muster/hosts0')
    await grant('READWRITE', '/muster/v1/node/', '/muster/v1/node0')
    await tab.page.reload()
    await tab.settled()
    assert.deepEqual(await actions.allInnerTexts(), ['Drain'])
    await grant('READWRITE', '/muster/vanished/', '/muster/vanished0')
    await tab.front.getByRole('button', { name: 'Forget' }).waitFor()
  })

  await t.test('a drain says so if the roles do not allow checking for other instances', async () => {
    await cluster.call('/v3/auth/role/revoke', { role: 'viewer', key: base64('/muster/'), range_end: base64('/muster0') })
    await tab.visit('hosts', { host: 'idle' })
    await tab.press('Drain')
    await tab.sees('The console could not check for other serving instances')
  })
})
