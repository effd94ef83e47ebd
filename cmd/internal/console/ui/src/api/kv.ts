// Keys, through etcd's API as JSON. Bytes are base64 there, and numbers of 64 bits are strings.
import { type Bytes, fromBase64, type Key, keyBytes, keyFromBase64, keyToBase64, toBase64 } from '../lib/text'
import { quorum } from './connection'
import { call } from './http'
import { write } from './write'

export type KeyValue = { key: string; value?: string; create_revision?: string; mod_revision: string; version?: string; lease?: string }
type Range = { header: { revision: string }; kvs?: KeyValue[]; count?: string }
type Txn = { succeeded?: boolean; responses: { response_range: Range }[] }

export type Entry = { value: Bytes; created: number; modified: number; version: number; lease?: string }

const hexID = (decimal: string) => BigInt.asUintN(64, BigInt(decimal)).toString(16).padStart(16, '0')

function entryOf({ kvs: [kv] = [] }: Range): Entry | null {
  if (!kv) return null
  return {
    value: fromBase64(kv.value),
    created: Number(kv.create_revision),
    modified: Number(kv.mod_revision),
    version: Number(kv.version),
    lease: kv.lease && hexID(kv.lease),
  }
}

/** A zero byte: as a range's start the first key, as its end "no end". */
export const unbounded = 'AA=='

export function prefixRange(prefix: Key) {
  const start = keyBytes(prefix)
  const end = start.slice(0, start.findLastIndex((byte) => byte < 0xff) + 1)
  if (end.length) end[end.length - 1]++
  return { key: toBase64(start) || unbounded, range_end: toBase64(end) || unbounded }
}

/** Without a quorum, only a serializable read gets an answer. */
const range = (request: object, signal?: AbortSignal) =>
  call<Range>('POST', '/v3/kv/range', { ...request, serializable: !quorum.value }, signal)

/** Reads a key as of a revision, or now if that is 0. Null means that the key doesn't exist. */
export const read = async (key: Key, revision: number, signal?: AbortSignal) =>
  entryOf(await range({ key: keyToBase64(key), revision }, signal))

/** Reads all keys with a prefix. */
export async function readFolder(prefix: Key, signal?: AbortSignal) {
  const { kvs = [] } = await range(prefixRange(prefix), signal)
  return kvs.map(({ key, value }) => ({ key: keyFromBase64(key), value: fromBase64(value) }))
}

export async function count(prefix: Key, signal?: AbortSignal) {
  const answer = await range({ ...prefixRange(prefix), count_only: true }, signal)
  return { keys: Number(answer.count ?? 0), rev: Number(answer.header.revision) }
}

/** Writes only if the key is still as the user saw it. Otherwise it returns what the key holds now. */
async function ifUnchanged(key: string, seen: Entry | null, ...requests: object[]) {
  const answer = await write<Txn>('POST', '/v3/kv/txn', {
    compare: [{ key, target: 'MOD', result: 'EQUAL', mod_revision: seen?.modified ?? 0 }],
    success: requests,
    failure: [{ request_range: { key } }],
  })
  return answer.succeeded ? undefined : { current: entryOf(answer.responses[0].response_range) }
}

/**
 * Returns the requests that carry a key's Consul flags over to its next version. The flags are in a key of their own, and count only if
 * they were written at the same revision as the value.
 */
async function keepFlags(name: Key, seen: Entry | null) {
  // Consul's API cannot see keys that begin with a slash.
  if (!seen || name.startsWith('/')) return []
  const record = `/muster/consul/flags/${name}`
  const flags = await read(record, 0)
  return flags?.modified === seen.modified ? [{ request_put: { key: keyToBase64(record), value: toBase64(flags.value) } }] : []
}

/** Saves a value, and returns the conflict if there is one. The key keeps its lease and its Consul flags. */
export async function save(name: Key, value: Bytes, seen: Entry | null) {
  const key = keyToBase64(name)
  const put = { request_put: { key, value: toBase64(value), ignore_lease: Boolean(seen?.lease) } }
  return ifUnchanged(key, seen, put, ...(await keepFlags(name, seen)))
}

export function remove(name: Key, seen: Entry) {
  const key = keyToBase64(name)
  return ifUnchanged(key, seen, { request_delete_range: { key } })
}

/** Deletes a folder's keys unless one of them was written after the revision at which they were counted. */
export async function removeFolder(folder: Key, countedAt: number) {
  const answer = await write<Txn>('POST', '/v3/kv/txn', {
    compare: [{ ...prefixRange(folder), target: 'MOD', result: 'LESS', mod_revision: countedAt + 1 }],
    success: [{ request_delete_range: prefixRange(folder) }],
  })
  return Boolean(answer.succeeded)
}

export const revokeLease = (id: string) => write('POST', '/v3/lease/revoke', { ID: String(BigInt.asIntN(64, BigInt(`0x${id}`))) })
