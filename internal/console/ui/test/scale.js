// Times each page on a member with a million keys and 10,000 services: from the change of the URL to the frame that shows all data.
import { base64, Cluster } from './support/cluster.js'
import { fillShop } from './support/shop.js'
import { browser, Tab } from './support/tab.js'

const [keys, services, batch, rounds, limit] = [1_000_000, 10_000, 125, 5, 200]

const views = [
  ...['overview', 'members', 'access', 'leases', 'locks', 'elections', 'queues', 'live', 'top'],
  ...['services', 'services?view=nodes', 'services?service=svc-5000', 'explain?name=svc-5000', 'explain?kind=key&name=/flat/500000'],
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
await inParallel(services, (i) => cluster.register(`svc-${i}`, 'one', { node: `h${i % 1000}` }))
await fillShop(cluster, false)

const tab = await Tab.open(cluster)
const results = {}
for (const view of views) {
  const times = []
  for (let round = 0; round < rounds; round++) {
    await tab.page.evaluate(timeVisit, 'nowhere')
    times.push(await tab.page.evaluate(timeVisit, view))
  }
  const median = times.toSorted((a, b) => a - b)[rounds >> 1]
  results[view] = { 'first, ms': times[0], 'median, ms': median, [`within ${limit} ms`]: median <= limit }
  if (median > limit) process.exitCode = 1
}
console.table(results)
await tab.close()
await browser.close()
cluster.stop()
