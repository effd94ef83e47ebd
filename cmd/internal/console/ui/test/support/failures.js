// Failures of real processes. Each function sets up a healthy system and returns an incident:
//
//   kind, subject   identify the entry on the front page
//   names           matches the entry's heading
//   cause           matches the real cause
//   details         is the link to a page that also shows the cause, if there is one
//   body            matches the body of the check's response, which only that page shows
//   fail, repair    begin and end the incident
//   known           waits until the cluster knows of the failure, and returns that time. It never reads the list of problems.
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { base64, Cluster, until } from './cluster.js'
import { end } from './fleet.js'

/** The lease TTL of the processes that are killed. Their leases really expire. */
const shortTTL = '10s'

/** A replica is stale this many milliseconds after its link last confirmed it; see linkstate.StaleAfter. */
const staleAfter = 45_000

/** Polls a condition, and returns the time at which the first successful poll began. */
const when = (condition) =>
  until(async () => {
    const asked = Date.now()
    return (await condition()) && asked
  })

/** Starts a host with one healthy instance. */
async function startInstance(fleet, service, id) {
  const app = await fleet.startApp()
  const agent = await fleet.startAgent(`host-${id}`, { services: [app.service(service, id)] })
  await fleet.reaches(service, id, 'PASSING')
  return { app, agent, critical: () => when(async () => (await fleet.status(service, id)) === 'CRITICAL') }
}

/** Starts a cluster with one instance of a service, and links it to the fleet's cluster. */
async function startDatacenter(t, { cluster }, dc, service) {
  const remote = await Cluster.start({ name: dc })
  t.after(() => remote.stop())
  await Promise.all([remote.register(service, `${service}-${dc}`), remote.ctl('dc', 'admit', 'us')])
  const link = {
    state: async () => (await cluster.call('/v1/datacenters')).datacenters.find(({ name }) => name === dc)?.state,
    start: () => (link.process = cluster.spawn('link', dc, `--from=${remote.url}`, `--endpoints=${cluster.url}`)),
  }
  link.start()
  await until(async () => (await link.state()) === 'current')
  return link
}

export async function failingCheck(fleet) {
  const { app, critical } = await startInstance(fleet, 'pay', 'pay-1')
  return {
    kind: 'service_down',
    subject: { service: 'pay' },
    names: /pay is down/,
    cause: /503 from http:/,
    body: /the ledger database is locked/,
    details: 'pay',
    fail: () => app.fail('{"status": "down", "error": "the ledger database is locked"}'),
    known: critical,
    repair: () => app.fail(''),
  }
}

export async function crashedApplication(fleet) {
  const { app, critical } = await startInstance(fleet, 'cart', 'cart-1')
  return {
    kind: 'service_down',
    subject: { service: 'cart' },
    names: /cart is down/,
    cause: /connection refused/,
    fail: () => app.stop(),
    known: critical,
    repair: () => app.start(),
  }
}

export async function oneFailingInstance(fleet) {
  const [, { app, critical }] = await Promise.all(['search-1', 'search-2'].map((id) => startInstance(fleet, 'search', id)))
  return {
    kind: 'service_degraded',
    subject: { service: 'search' },
    names: /search is degraded/,
    cause: /503 from http:/,
    body: /no space left for the index/,
    details: 'search',
    fail: () => app.fail('no space left for the index'),
    known: critical,
    repair: () => app.fail(''),
  }
}

export async function killedRegistrar(fleet) {
  const { cluster } = fleet
  await fleet.startAgent('batch')
  const instance = ['--name=report', '--id=report-1', '--node=batch', '--addr=127.0.0.1', '--port=8080', `--ttl=${shortTTL}`]
  let registrar
  const start = () => (registrar = cluster.spawn('registrar', 'run', `--endpoints=${cluster.url}`, ...instance))
  start()
  await fleet.reaches('report', 'report-1', 'PASSING')
  return {
    kind: 'service_vanished',
    subject: { service: 'report' },
    names: /report has vanished/,
    cause: /report-1 on the host batch, expired/,
    fail: () => end(registrar),
    known: () => when(async () => !(await fleet.status('report', 'report-1'))),
    repair: start,
  }
}

export async function failover(fleet, t) {
  const [{ app, critical }] = await Promise.all([startInstance(fleet, 'login', 'login-1'), startDatacenter(t, fleet, 'eu', 'login')])
  await fleet.cluster.ctl('service', 'set', 'login', '--failover=eu')
  return {
    kind: 'service_failed_over',
    subject: { service: 'login', dc: 'eu' },
    names: /login has failed over to the data centre eu/,
    cause: /login-1.*503 from http:/,
    fail: () => app.fail('the signing key has expired'),
    known: critical,
    repair: () => app.fail(''),
  }
}

/** The host runs the only instances of two services, and one of the two instances of a third. */
export async function killedHost(fleet) {
  const services = ['images', 'mail', 'shipping']
  const [app] = await Promise.all([fleet.startApp(), startInstance(fleet, 'images', 'images-2')])
  const agent = await fleet.startAgent('rack7', { 'lease-ttl': shortTTL, services: services.map((name) => app.service(name, `${name}-1`)) })
  await Promise.all(services.map((name) => fleet.reaches(name, `${name}-1`, 'PASSING')))
  await until(async () => (await agent.record()).services?.length === services.length)
  const { lease } = await agent.record()
  return {
    kind: 'host_lost',
    subject: { node: 'rack7' },
    names: /rack7 is lost. It ran .*images.* no instance: mail.* shipping/,
    cause: /last renewed its lease .* did not shut down/,
    fail: () => agent.stop().then(() => app.stop()),
    known: () => when(async () => !(await fleet.cluster.call('/v3/lease/leases', {})).leases.some(({ ID }) => ID === lease)),
    repair: () => Promise.all([app.start(), agent.start()]),
  }
}

export async function invalidServiceFile(fleet) {
  const agent = await fleet.startAgent('edge')
  const file = join(agent.servicesDir, 'proxy.yaml')
  return {
    kind: 'agent_stuck',
    subject: { node: 'edge' },
    names: /agent on the host edge/,
    cause: /proxy\.yaml.*prots/,
    details: 'edge',
    fail() {
      writeFileSync(file, 'name: proxy\nprots: {http: 8080}\n')
      agent.process.kill('SIGHUP')
    },
    known: () => when(async () => (await agent.record()).problems),
    repair() {
      writeFileSync(file, 'name: proxy\nports: {http: 8080}\n')
      agent.process.kill('SIGHUP')
    },
  }
}

export async function stoppedLink(fleet, t) {
  const link = await startDatacenter(t, fleet, 'ap', 'stock')
  return {
    kind: 'link_stale',
    subject: { dc: 'ap' },
    names: /data centre ap is stale/,
    cause: /No link has confirmed the replica/,
    fail: () => end(link.process),
    async known() {
      const stale = Date.parse(JSON.parse((await fleet.cluster.get('/muster/far/ap/cursor')).text).heard) + staleAfter
      await sleep(Math.max(0, stale - Date.now()))
      await until(async () => (await link.state()) === 'stale')
      return stale
    },
    repair: link.start,
  }
}

export async function failingConsumer({ cluster, folder }) {
  const broken = join(folder, 'consumer-is-broken')
  const consumer = ['sh', '-c', 'test ! -e "$0" || exit 75', broken]
  cluster.ctlInBackground('queue', 'take', 'invoices', '--forever', '--max-attempts=2', '--ttl=120', '--', ...consumer)
  return {
    kind: 'dead_letters',
    subject: {},
    names: /invoices has dead letters: 1/,
    cause: /exit status 75/,
    details: 'View dead letters',
    async fail() {
      writeFileSync(broken, '')
      await cluster.call('/v1/queues/invoices/items', { invoice: 1042 })
    },
    known: () => when(async () => (await cluster.call('/v1/queues/invoices')).dead > 0),
    async repair() {
      rmSync(broken)
      await cluster.ctl('queue', 'replay', 'invoices')
    },
  }
}

export async function failingSubscriber({ cluster }) {
  await cluster.ctl('topic', 'publish', 'orders', '1041')
  const subscribe = () => cluster.ctl('topic', 'subscribe', 'orders', '--cursor=billing', '--', 'sh', '-c', 'exit 65').catch(() => {})
  return {
    kind: 'subscriber_failing',
    subject: {},
    names: /billing/,
    cause: /exit status 65/,
    details: 'orders',
    fail: () => subscribe().then(subscribe),
    known: () => when(async () => (await cluster.call('/v1/inspect/topics')).topics[0].cursors[0].failure.attempts > 1),
    repair: () => cluster.ctl('topic', 'skip', 'orders', 'billing'),
  }
}

export async function fullQuota({ cluster }) {
  await cluster.ctl('quota', 'set', '/uploads/', '--keys=2')
  await cluster.put('/uploads/a', '')
  return {
    kind: 'quota',
    subject: {},
    names: /quota on "\/uploads\/" is full/,
    cause: /keys under the prefix is 2, and the limit is 2/,
    fail: () => cluster.put('/uploads/b', ''),
    known: () => when(() => cluster.get('/uploads/b')),
    repair: () => cluster.call('/v3/kv/deleterange', { key: base64('/uploads/b') }),
  }
}

/** Kills a follower other than the member that serves the page. The cluster knows when the connections close, which is at once. */
export async function killedMember({ cluster }) {
  const { header, leader } = await fetch(`${cluster.members[1].url}/v3/maintenance/status`, { method: 'POST' }).then((r) => r.json())
  const member = cluster.members[header.member_id === leader ? 2 : 1]
  let killed
  return {
    kind: 'cluster',
    subject: { member: member.name },
    names: new RegExp(`${member.name} is down`),
    cause: /does not answer this member/,
    fail: () => end(member.process).then(() => (killed = Date.now())),
    known: () => killed,
    repair: () => cluster.startMember(member),
  }
}
