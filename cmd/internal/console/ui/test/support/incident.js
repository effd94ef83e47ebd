// Incidents in the shop, staged with real agents.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { until } from './cluster.js'

/** Starts an application whose health endpoint passes until fail() gives it an error message. */
export async function startApp() {
  let failure = ''
  const server = createServer((_, response) => response.writeHead(failure ? 503 : 200).end(failure || 'ok'))
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return {
    service: (name) => ({
      name,
      ports: { http: server.address().port },
      checks: [{ http: '/', interval: '1s', fall: 1, rise: 1, hide_body: false }],
    }),
    fail: (message) => (failure = message),
  }
}

export const setHealth = (cluster, service, id, status, reason) =>
  cluster.call(`/v1/services/${service}/instances/${id}/health`, { status, reason }, 'PUT')

/** Returns the problems that the API lists. */
export const problemsOf = async (cluster) => (await cluster.call('/v1/inspect/problems')).problems

/** Returns a locator for the front page's entries of one kind. The subject is {service}, {node}, {member} or {dc}. */
export const entry = (tab, kind, subject = {}) =>
  tab.page.locator(
    `[data-problem][data-kind=${kind}]${Object.entries(subject)
      .map(([name, value]) => `[data-${name}="${value}"]`)
      .join('')}`,
  )

/** Adds a lost host, a failing check, a stuck agent, a protected service and a warning to the shop. */
export async function stageIncident(cluster) {
  const app = await startApp()
  const services = cluster.directory()
  writeFileSync(join(services, 'billing.yaml'), 'name: [')
  const [lost] = await Promise.all([
    cluster.startAgent('h7', [{ name: 'shipping', ports: { http: 8080 } }], '192.0.2.17'),
    cluster.startAgent(
      'h8',
      [app.service('search'), { name: 'indexer', ports: { http: 8080 } }],
      '127.0.0.1',
      `--services-dir=${services}`,
    ),
    cluster.startAgent('h9', [], '192.0.2.19'),
  ])
  await until(async () => (await cluster.call('/v1/services/search')).instances.length === 1)
  app.fail('{\n  "status": "down",\n  "error": "index is locked"\n}')
  await cluster.loseHost('h7', lost)
  await cluster.ctl('service', 'set', 'cart.shop', '--protect-threshold=0.5')
  await setHealth(cluster, 'cart.shop', 'cart-1', 'critical', 'out of memory')
  await setHealth(cluster, 'api', 'api-2', 'warning', 'slow responses')
  await until(async () => {
    const problems = await problemsOf(cluster)
    const has = (kind, node) => problems.some((problem) => problem.kind === kind && problem.node === node)
    return has('host_lost', 'h7') && has('service_down', 'h8') && has('agent_stuck', 'h8')
  })
  // The leader records the loss a moment later.
  await until(() => cluster.get('/muster/vanished/default/shipping'))
  await until(async () => JSON.parse((await cluster.get('/muster/v1/node/h7')).text).lost)
}
