import { hasStatus } from '../../api/http'
import { inspect } from '../../api/inspect'
import { listInstances, listServices, nameOf, type Target } from '../../api/registry'

/** Returns the number of serving instances of each given service of a host. */
async function countServing(services: string[], node: string, signal: AbortSignal) {
  try {
    return new Map((await listServices(undefined, signal, node)).map((summary) => [nameOf(summary), summary.serving]))
  } catch (error) {
    if (!hasStatus(error, 403)) throw error
  }
  // The user may read only some services.
  const counts = new Map<string, number>()
  for (const service of services) counts.set(service, (await listInstances(service, undefined, signal)).filter((i) => i.serving).length)
  return counts
}

/** Returns the services that a drain of the target would leave without a serving instance. */
export async function lastServing({ kind, name }: Target, signal: AbortSignal) {
  if (kind === 'service') {
    const [service, id] = name.split('/')
    const serving = (await listInstances(service, undefined, signal)).filter((instance) => instance.serving)
    return serving.length === 1 && serving[0].id === id ? [service] : []
  }
  const onHost = new Map<string, number>()
  for (const { service, serving } of (await inspect('host', { name }, signal)).instances) {
    if (serving) onHost.set(service, (onHost.get(service) ?? 0) + 1)
  }
  const total = await countServing([...onHost.keys()], name, signal)
  return [...onHost].filter(([service, count]) => total.get(service) === count).map(([service]) => service)
}
