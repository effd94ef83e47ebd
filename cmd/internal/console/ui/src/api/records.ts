// The records that keep a lost host or a vanished service visible.
import type { Target } from '../lib/permissions'
import { type Bytes, decode, keyFromBase64 } from '../lib/text'
import { listKeys } from './inspect'
import { read, readFolder } from './kv'
import { nameOf, registryPrefix, servicePath } from './registry'
import { write } from './write'

export const hostPrefix = '/muster/hosts/'
const vanishedPrefix = '/muster/vanished/'

/** Returns the keys that forgetting a host reads and deletes. They include the records of the services that vanished with it. */
export const forgetHostTargets = (node: string): Target[] => [
  { key: hostPrefix + node, reads: true },
  { key: `${registryPrefix}node/${node}`, reads: true },
  { prefix: vanishedPrefix, reads: true },
]

export const vanishedKey = (service: string) => vanishedPrefix + servicePath(service)

export const forgetHost = (node: string) => write('DELETE', `/v1/nodes/${encodeURIComponent(node)}`)

export const forgetService = (service: string) => write('DELETE', `/v1/services/${encodeURIComponent(service)}/vanished`)

/** Returns the vanished services that the user may see. */
export async function listVanished(signal: AbortSignal) {
  const found: { service: string; namespace: string }[] = []
  let from: string | undefined
  do {
    const page = await listKeys('keys', { prefix: vanishedPrefix, flat: true, limit: 1000 }, from, signal)
    for (const { key } of page.entries) {
      const names = /^([a-z0-9-]+)\/([a-z0-9-]+)$/.exec(keyFromBase64(key).slice(vanishedPrefix.length))
      if (names) found.push({ namespace: names[1], service: names[2] })
    }
    from = page.next
  } while (from)
  return found
}

export type Vanished = { since?: string; node?: string; original_name?: string; addr?: string; tags?: string[]; outage?: boolean }

/** Returns the record of a vanished service, or null if there is none. Malformed fields are omitted. */
export async function readVanished(service: string, signal: AbortSignal): Promise<Vanished | null> {
  const entry = await read(vanishedKey(service), 0, signal)
  return entry && parseVanished(entry.value)
}

/** Returns the records of all vanished services, by key. */
export async function readAllVanished(signal: AbortSignal) {
  return new Map((await readFolder(vanishedPrefix, signal)).map(({ key, value }) => [key, parseVanished(value)]))
}

/** Returns the names of the services that vanished with a host. */
export async function listVanishedWith(node: string, signal: AbortSignal) {
  return [...(await readAllVanished(signal))].flatMap(([key, record]) => {
    const [namespace, service] = key.slice(vanishedPrefix.length).split('/')
    return record.node === node && service ? [nameOf({ service, namespace })] : []
  })
}

const asText = (field: unknown) => (typeof field === 'string' ? field : undefined)

function parseVanished(value: Bytes): Vanished {
  try {
    const { since, node, original_name, addr, tags, outage } = JSON.parse(decode(value) ?? '') as Record<string, unknown>
    return {
      since: asText(since),
      node: asText(node),
      original_name: asText(original_name),
      addr: asText(addr),
      tags: Array.isArray(tags) ? tags.filter((tag) => typeof tag === 'string') : undefined,
      outage: outage === true,
    }
  } catch {
    return {}
  }
}
