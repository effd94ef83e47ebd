// The registry's routes below /v1.
import { quorum } from './connection'
import { get, type Query, withQuery, writes } from './http'
import { inspect } from './inspect'
import { session } from './session'
import { write } from './write'

export const registryPrefix = '/muster/v1/'
export const instancePrefix = `${registryPrefix}inst/`

export type Counts = { instances: number; serving: number }
export type Summary = Counts & {
  service: string
  namespace: string
  verdict: 'healthy' | 'degraded' | 'silent' | 'down' | 'withdrawn' | 'changing' | 'empty' | 'vanished'
  workers?: number
  passing?: number
  warning?: number
  critical?: number
  protected?: boolean
  original_name?: string
  tags?: string[]
}
export type Datacenter = { name: string; state: 'current' | 'stale' | 'expired' | 'new'; age?: number; error?: string }
export type Instance = {
  id: string
  status: string
  serving: boolean
  reason?: string
  endpoints?: { name?: string; addr: string; port: number }[]
  tags?: string[]
  meta?: Record<string, string>
  version?: string
  node?: string
  zone?: string
  original_name?: string
  original_id?: string
  weight: number
  override?: { until?: number; by?: string; reason?: string }
}

export const nameOf = ({ service, namespace }: Pick<Summary, 'service' | 'namespace'>) =>
  namespace === 'default' ? service : `${service}.${namespace}`

/** The registry answers from a copy that may lag. After a write, reads ask for a revision that includes the write. */
let floor = { writes: 0, rev: 0 }

async function read<T>(path: string, query: Query, signal: AbortSignal) {
  if (floor.writes !== writes.value) floor = { writes: writes.value, rev: (await inspect('revision', {}, signal)).newest_rev }
  return get<T>(path, { ...query, min_rev: !query.dc && quorum.value && floor.rev }, signal)
}

export async function listServices(dc: string | undefined, signal: AbortSignal, search = '', withTags = false) {
  type List = { services: Summary[]; tags?: Record<string, string[]> }
  const { services, tags } = await read<List>('/v1/services', { dc, workers: true, search, tags: withTags }, signal)
  return services.map((s): Summary => ({ ...s, tags: tags?.[`${s.service}.${s.namespace}`] }))
}

export async function listNodes(dc: string | undefined, signal: AbortSignal) {
  return (await read<{ nodes: (Counts & { node: string; address?: string })[] }>('/v1/nodes', { dc }, signal)).nodes
}

export async function listInstances(service: string, dc: string | undefined, signal: AbortSignal) {
  return (
    await read<{ instances: Instance[] }>(`/v1/services/${encodeURIComponent(service)}`, { status: 'any', workers: true, dc }, signal)
  ).instances
}

export const listDatacenters = (signal: AbortSignal) => get<{ name: string; datacenters: Datacenter[] }>('/v1/datacenters', {}, signal)

/** Returns the part of a key that names a service, such as "shop/web" for "web.shop". */
export function servicePath(service: string) {
  const [name, namespace = 'default'] = service.toLowerCase().split('.')
  return `${namespace}/${name}`
}

/**
 * What can be drained: an instance or a node. Kind and name are as `muster ctl` takes them.
 * A drain writes overrideKey, and resuming also writes noteKey.
 */
export type Target = { kind: 'service' | 'node'; name: string; path: string; overrideKey: string; noteKey: string }

export const nodeTarget = (node: string): Target => ({
  kind: 'node',
  name: node,
  path: `/v1/nodes/${encodeURIComponent(node)}/override`,
  overrideKey: `${registryPrefix}ovr-node/${node}`,
  noteKey: `${registryPrefix}note-node/${node}`,
})

export function instanceTarget(service: string, id: string): Target {
  return {
    kind: 'service',
    name: `${service}/${id}`,
    path: `/v1/services/${encodeURIComponent(service)}/instances/${encodeURIComponent(id)}/override`,
    overrideKey: `${registryPrefix}ovr/${servicePath(service)}/${id}`,
    noteKey: `${registryPrefix}note/${servicePath(service)}/${id}`,
  }
}

export const drain = ({ path }: Target, decision: { state: string; for: string; reason: string }) =>
  write('PUT', path, { ...decision, by: session.value?.user })

export const resume = ({ path }: Target) => write('DELETE', withQuery(path, { by: session.value?.user }))
