// What the user's roles allow. The member decides; the console only avoids offering what the member would refuse.
import { type KeyRange, readOnly, session } from '../api/session'
import { type Key, keyBytes } from './text'

/** What an action writes: one key, every key with a prefix, or at least one key with a prefix. */
export type Target = ({ key: Key } | { prefix: Key } | { within: Key }) & {
  /** The action also reads the keys, as every conditional write does. */
  reads?: boolean
}

/** A range of keys, with one character for each byte, so that strings compare as keys do. */
type Range = { start: string; end: string }

/** Sorts after every key, because no byte is this large. */
const noEnd = '\u0100'

const binary = (key: Key) => Array.from(keyBytes(key), (byte) => String.fromCharCode(byte)).join('')

function rangeOf(target: Target): Range {
  if ('key' in target) return { start: binary(target.key), end: `${binary(target.key)}\0` }
  const start = binary('prefix' in target ? target.prefix : target.within)
  const stem = start.replace(/\xff+$/, '')
  // The first key is a zero byte, because a key cannot be empty.
  return { start: start || '\0', end: stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : noEnd }
}

/** Reports whether the ranges together include all of the wanted range. */
function cover(ranges: Range[], wanted: Range) {
  let reached = wanted.start
  for (const { start, end } of ranges.toSorted((a, b) => (a.start < b.start ? -1 : 1))) {
    if (start <= reached && end > reached) reached = end
  }
  return reached >= wanted.end
}

const decodeRange = ({ key, end }: KeyRange): Range => ({ start: atob(key), end: end ? atob(end) : noEnd })

/** Returns the parts of the ranges that lie within the limits. */
const clip = (ranges: Range[], limits: Range) =>
  ranges
    .map(({ start, end }) => ({ start: start > limits.start ? start : limits.start, end: end < limits.end ? end : limits.end }))
    .filter(({ start, end }) => start < end)

/** Reports whether the user may write the target through this console. */
export function mayWrite(target: Target) {
  if (readOnly.value) return false
  const { readable, writable } = session.value ?? {}
  // The member lists no ranges for the root role or when authentication is disabled.
  if (!writable) return true
  const wanted = rangeOf(target)
  let ranges = clip(writable.map(decodeRange), wanted)
  if (target.reads && readable) ranges = readable.flatMap((range) => clip(ranges, decodeRange(range)))
  return 'within' in target ? ranges.length > 0 : cover(ranges, wanted)
}

/** Reports whether the user may read every key with the prefix. */
export function mayRead(prefix: Key) {
  const readable = session.value?.readable
  return !readable || cover(readable.map(decodeRange), rangeOf({ prefix }))
}

export type Share = 'all' | 'some' | 'none'

/** Returns how many of the keys with these prefixes the user may read. */
export function readableShare(...prefixes: Key[]): Share {
  if (prefixes.every(mayRead)) return 'all'
  const ranges = session.value?.readable?.map(decodeRange) ?? []
  return prefixes.some((prefix) => clip(ranges, rangeOf({ prefix })).length > 0) ? 'some' : 'none'
}
