import { hasStatus } from '../../api/http'
import { inspect } from '../../api/inspect'
import { type Instance, listInstances, listServices, nameOf, type Target } from '../../api/registry'

/** The instances that get traffic, and the healthy ones among them. The numbers differ while a service is protected. */
type Tally = { serving: number; healthy: number }

function tally(instances: Pick<Instance, 'serving' | 'status'>[]): Tally {
  const serving = instances.filter((instance) => instance.serving)
  return { serving: serving.length, healthy: serving.filter(({ status }) => status !== 'CRITICAL').length }
}

/** Returns the instances of a service without its workers, which have no endpoints and get no traffic. */
const listReachable = async (service: string, signal: AbortSignal) =>
  (await listInstances(service, undefined, signal)).filter(({ endpoints }) => endpoints?.length)

/** Counts the instances, on all hosts, of each given service of a host. */
async function countServing(services: string[], node: string, signal: AbortSignal) {
  const counts = new Map<string, Tally>()
  try {
    for (const summary of await listServices(undefined, signal, node)) {
      const { serving, critical = 0 } = summary
      counts.set(nameOf(summary), { serving, healthy: summary.protected ? serving - critical : serving })
    }
  } catch (error) {
    if (!hasStatus(error, 403)) throw error
    // The user may read only some services.
    for (const service of services) counts.set(service, tally(await listReachable(service, signal)))
  }
  return counts
}

function losses(drained: Map<string, Tally>, total: Map<string, Tally>) {
  const stranded: string[] = []
  const onlyCritical: string[] = []
  for (const [service, { serving, healthy }] of drained) {
    if (serving > 0 && serving === total.get(service)?.serving) stranded.push(service)
    else if (healthy > 0 && healthy === total.get(service)?.healthy) onlyCritical.push(service)
  }
  return { stranded, onlyCritical }
}

/**
 * Returns the services that would lose all their serving instances in a drain of the target, those that would keep only critical ones,
 * and the reasons why there may be more.
 */
export async function lastServing({ kind, name }: Target, signal: AbortSignal) {
  if (kind === 'service') {
    const [service, id] = name.split('/')
    const all = await listReachable(service, signal)
    const drained = all.filter((instance) => instance.id === id)
    return { ...losses(new Map([[service, tally(drained)]]), new Map([[service, tally(all)]])), gaps: [] }
  }
  const { instances, missing = [] } = await inspect('host', { name }, signal)
  const byService = new Map<string, typeof instances>()
  for (const instance of instances.filter(({ serving, worker }) => serving && !worker)) {
    byService.set(instance.service, [...(byService.get(instance.service) ?? []), instance])
  }
  const drained = new Map([...byService].map(([service, onHost]) => [service, tally(onHost)]))
  const total = await countServing([...drained.keys()], name, signal)
  return { ...losses(drained, total), gaps: missing.filter((gap) => gap.kind !== 'missing.host_records') }
}
