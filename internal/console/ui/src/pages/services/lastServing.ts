import { hasStatus } from '../../api/http'
import { inspect } from '../../api/inspect'
import { listInstances, listServices, nameOf, type Target } from '../../api/registry'

/** Returns the instances of a service that get traffic. Workers have no endpoints, so they get none. */
const listServing = async (service: string, signal: AbortSignal) =>
  (await listInstances(service, undefined, signal)).filter(({ serving, endpoints }) => serving && endpoints?.length)

/** Returns the number of serving instances of each given service of a host. */
async function countServing(services: string[], node: string, signal: AbortSignal) {
  try {
    return new Map((await listServices(undefined, signal, node)).map((summary) => [nameOf(summary), summary.serving]))
  } catch (error) {
    if (!hasStatus(error, 403)) throw error
  }
  // The user may read only some services.
  const counts = new Map<string, number>()
  for (const service of services) counts.set(service, (await listServing(service, signal)).length)
  return counts
}

/** Returns the services that a drain of the target would leave without a serving instance, and the reasons why there may be more. */
export async function lastServing({ kind, name }: Target, signal: AbortSignal) {
  if (kind === 'service') {
    const [service, id] = name.split('/')
    const serving = await listServing(service, signal)
    return { services: serving.length === 1 && serving[0].id === id ? [service] : [], gaps: [] }
  }
  const { instances, missing = [] } = await inspect('host', { name }, signal)
  const onHost = new Map<string, number>()
  for (const { service, serving, worker } of instances) {
    if (serving && !worker) onHost.set(service, (onHost.get(service) ?? 0) + 1)
  }
  const total = await countServing([...onHost.keys()], name, signal)
  return {
    services: [...onHost].filter(([service, count]) => total.get(service) === count).map(([service]) => service),
    gaps: missing.filter((gap) => gap.kind !== 'missing.host_records'),
  }
}
