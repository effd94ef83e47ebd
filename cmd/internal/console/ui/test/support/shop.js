// The data of a small shop, so that every page has something to show.
import { base64, until } from './cluster.js'
import { stageIncident } from './incident.js'

async function keys(cluster) {
  const config = { currency: 'EUR', timeout_ms: 800, retries: 2, providers: ['card', 'invoice'] }
  for (const change of [{}, { retries: 3 }, { timeout_ms: 1500 }])
    await cluster.put('/shop/checkout.json', JSON.stringify(Object.assign(config, change)))
  await cluster.put('/shop/database.yaml', 'host: db.default.svc.muster.internal\npool:\n  size: 20\n')
  for (const flag of ['gift-cards', 'new-search', 'summer-sale']) await cluster.put(`/shop/flags/${flag}`, 'on')
  for (const route of ['api', 'static', 'www']) await cluster.put(`/gateway/routes/${route}`, `{"upstream":"${route}"}`)
  await cluster.call('/v3/kv/deleterange', { key: base64('/shop/flags/summer-sale') })
}

async function services(cluster) {
  const leases = []
  for (const [service, count] of Object.entries({ web: 4, api: 3, db: 2, 'cart.shop': 2, 'payments.shop': 3, mailer: 1 })) {
    for (let i = 1; i <= count; i++) {
      const about = { addr: `192.0.2.${10 + i}`, node: `h${i}`, zone: 'eu-a', version: '2.4.1', tags: i === 4 ? ['v2', 'canary'] : ['v2'] }
      leases[i] = (await cluster.register(service, `${service.split('.')[0]}-${i}`, { ...about, lease: leases[i] })).lease
    }
  }
  await cluster.registerFailing('web', 'web-5', 'no connection to the database', '--tag=v2', '--version=2.4.1')
  await cluster.call('/v1/services/mailer/instances/mailer-1/health', { status: 'critical', reason: 'SMTP timeout' }, 'PUT')
  await cluster.call('/v1/services/web/instances/web-3/drain', { for: '2h', by: 'ann', reason: 'new disk' }, 'PUT')
}

async function coordination(cluster) {
  const clients = [
    ['lock', '/locks/nightly-backup'],
    ['lock', '/locks/nightly-backup'],
    ['semaphore', '/locks/restarts', '--permits=2'],
    ['elect', '/leaders/db', '192.0.2.11:5432'],
    ['elect', '/leaders/db', '192.0.2.12:5432'],
  ]
  for (const args of clients) cluster.ctlInBackground(...args, '--ttl=120')
  await cluster.ctl('queue', 'put', '/queues/mail', 'ann', 'bob', 'eve')
  await cluster.ctl('queue', 'put', '/queues/reports', 'weekly', '--delay=1h')
  await cluster.ctl('topic', 'publish', '/topics/orders', '1041', '1042', '1043', '1044')
  await cluster.ctl('topic', 'subscribe', '/topics/orders', '--cursor=billing', '--count=1')
  await cluster.ctl('topic', 'trim', '/topics/orders', '--keep=2')
  // This worker holds its item until the command that took it is gone.
  cluster.ctlInBackground('queue', 'take', '/queues/mail', '--ttl=120', '--', 'sh', '-c', 'while kill -0 $PPID; do sleep 1; done')
  cluster.ctlInBackground('queue', 'take', '/queues/reports', '--ttl=120')
  await until(async () => (await cluster.call('/v1/inspect/queues')).queues.every(({ claimed, waiting }) => claimed + waiting === 1))
  const places = async () => (await cluster.call('/v1/inspect/locks')).locks.flatMap((lock) => [...lock.holders, ...lock.waiters])
  await until(async () => (await places()).length === clients.length)
  // A waiter as etcd's clients make one: an empty key that is named after its lease.
  const lease = await cluster.lease()
  await cluster.put(`/locks/nightly-backup/${BigInt(lease).toString(16)}`, '', lease)
}

export async function fillShop(cluster, usersOn) {
  await cluster.addUser('ann', 'shop-team', '/shop/')
  await cluster.addUser('registrar', 'registry', '/muster/v1/')
  if (usersOn) await cluster.turnUsersOn()
  await services(cluster)
  await Promise.all([stageIncident(cluster), coordination(cluster)])
  await keys(cluster)
}

/** Waits for the leader's last writes about the shop: it records each outage once that has lasted 30 s. */
export async function outagesRecorded(cluster) {
  for (const service of ['mailer', 'search', 'shipping'])
    await until(async () => JSON.parse((await cluster.get(`/muster/vanished/default/${service}`))?.text ?? '{}').outage)
}
