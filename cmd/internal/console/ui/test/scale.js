// Times each page on a member with a million keys, 10,000 services and 10,000 hosts: from the change of the URL to the frame that shows all data.
import { base64, Cluster } from './support/cluster.js'
import { fillShop } from './support/shop.js'
import { browser, Tab } from './support/tab.js'

const [keys, services, hosts, batch, rounds] = [1_000_000, 10_000, 10_000, 125, 5]
const [pageGoal, problemGoal] = [200, 2000]

/** Fails the run only at twice the goal, because timings are noisy. */
function checkSpeed(what, took, goal) {
  if (took < 2 * goal) return
  console.error(`${what} took ${took} ms, at least twice the goal of ${goal} ms`)
  process.exitCode = 1
}

const views = [
  ...['overview', 'members', 'access', 'leases', 'locks', 'elections', 'queues', 'topics', 'live', 'top'],
  ...['services', 'services?q=host-5000', 'services?service=svc-5000', 'explain?name=svc-5000', 'explain?kind=key&name=/flat/500000'],
  ...[
    'overview?kind=host_lost',
    'hosts',
    'hosts?state=lost',
    'hosts?q=host-999',
    'hosts?host=host-5000',
    'explain?kind=node&name=host-5000',
  ],
  ...['keys', 'keys?key=/flat/500000', 'keys?folder=/tree/', 'keys?view=flat', 'keys?view=deleted', 'keys?rev=4000', 'keys?q=999999'],
]

async function inParallel(count, job) {
  let next = 0
  async function work() {
    while (next < count) await job(next++)
  }
  await Promise.all(Array.from({ length: 8 }, work))
}

/** Runs in the page. */
async function timeVisit(view) {
  const frame = () => new Promise((painted) => requestAnimationFrame(() => setTimeout(painted)))
  const start = performance.now()
  location.hash = `#/${view}`
  await new Promise((changed) => addEventListener('hashchange', changed, { once: true }))
  do await frame()
  while (document.querySelector('[aria-busy=true]'))
  const failure = document.querySelector('[role=alert]')
  if (failure) throw new Error(`${view}: ${failure.textContent}`)
  return Math.round(performance.now() - start)
}

const cluster = await Cluster.start({ flags: ['--unsafe-no-fsync'] })
// Half of the keys are in one folder, and the others in 500.
const put = (n) => ({ request_put: { key: base64(n % 2 ? `/tree/${n % 1000}/${n}` : `/flat/${n}`), value: base64('value') } })
await inParallel(keys / batch, (i) => cluster.call('/v3/kv/txn', { success: Array.from({ length: batch }, (_, j) => put(i * batch + j)) }))
await fillShop(cluster, false)
// Each host has a record as an agent writes it. Every tenth host is lost, and another tenth runs a failing service.
await inParallel(hosts, async (i) => {
  const [node, addr, service] = [`host-${i}`, `10.0.${i >> 8}.${i & 255}`, `svc-${i % services}`]
  const lease = await cluster.lease()
  const health = i % 10 === 2 ? { status: 'critical', reason: 'connection refused' } : {}
  await cluster.register(service, node, { node, addr, lease: BigInt(lease).toString(16).padStart(16, '0'), ...health })
  await cluster.put(`/muster/v1/node/${node}`, JSON.stringify({ v: 1, addr }))
  await cluster.put(
    `/muster/hosts/${node}`,
    JSON.stringify({ v: 1, addr, release: '0.4.0', lease, started: new Date(), services: [service] }),
  )
  if (i % 10 === 1) await cluster.call('/v3/lease/revoke', { ID: lease })
})

const tab = await Tab.open(cluster)
const results = {}
for (const view of views) {
  const times = []
  for (let round = 0; round < rounds; round++) {
    await tab.page.evaluate(timeVisit, 'nowhere')
    times.push(await tab.page.evaluate(timeVisit, view))
  }
  const median = times.toSorted((a, b) => a - b)[rounds >> 1]
  results[view] = { 'first, ms': times[0], 'median, ms': median, [`within ${pageGoal} ms`]: median <= pageGoal }
  checkSpeed(view, median, pageGoal)
}
console.table(results)

// The front page should show a new problem within two seconds, however long the list is.
await tab.visit('overview')
const delays = []
for (let round = 0; round < rounds; round++) {
  const { count } = await cluster.call('/v1/inspect/problems?limit=1')
  await cluster.register(`new-${round}`, 'one', { status: 'critical' })
  const start = performance.now()
  await tab.sees(`${(count + 1).toLocaleString('en')} in all`)
  delays.push(Math.round(performance.now() - start))
  if (round === 0) console.log(`problems: ${count}`)
}
console.log(`a new problem appeared after ${delays.join(', ')} ms (goal ${problemGoal})`)
checkSpeed('showing a new problem', Math.max(...delays), problemGoal)
await tab.close()
await browser.close()
cluster.stop()
