// Changes to locks, work queues and the cursors of topics.
import { t } from '../lib/i18n'
import { type Bytes, encode, fromBase64, hex, type Key, keyBytes, keyFromBase64 } from '../lib/text'
import { quorum } from './connection'
import { get, hasStatus, Refusal, withQuery } from './http'
import { inspect, type Place } from './inspect'
import { session } from './session'
import { write } from './write'

/** A dead letter. Its value may be only the beginning of the stored value, whose length is the size. */
export type DeadLetter = { id: string; attempts: number; reason: string; put: string; size: number; value: Bytes }

type Listed = Omit<DeadLetter, 'value'> & { value?: string; value_base64?: string }

/** A name is one segment of a path, although it may contain slashes and bytes that are not UTF-8. */
const segment = (name: Key) =>
  Array.from(keyBytes(name), (byte) => (/[\w-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : `%${hex(byte)}`)).join('')

const queuePath = (queue: Key) => `/v1/queues/${segment(queue)}`
const deadLettersPath = (queue: Key) => `${queuePath(queue)}/dead`

async function listDeadLetters(queue: Key, query: { after?: string; limit: number }, signal: AbortSignal) {
  // Without a quorum, the member would make the request wait until it times out.
  if (!quorum.value) throw new Refusal(t('Dead letters cannot be read while the member has no quorum.'), 503)
  const { items, next } = await get<{ items: Listed[]; next?: string }>(deadLettersPath(queue), query, signal)
  const letters = items.map((item): DeadLetter => ({ ...item, value: item.value ? encode(item.value) : fromBase64(item.value_base64) }))
  return { letters, next }
}

/** Returns a page of a queue's dead letters, and their total number. */
export async function readDeadLetters(queue: Key, query: { after?: string; limit: number }, signal: AbortSignal) {
  const [page, { queues }] = await Promise.all([
    listDeadLetters(queue, query, signal),
    inspect('queues', { prefix: keyBytes(queue), limit: 1 }, signal),
  ])
  const counted = queues.find(({ name }) => keyFromBase64(name) === queue)?.dead ?? 0
  return { ...page, count: Math.max(counted, page.letters.length) }
}

export const countDeadLetters = async (queue: Key, signal: AbortSignal) => (await readDeadLetters(queue, { limit: 1 }, signal)).count

const retry = (queue: Key, body: object) => write<{ retried: number; more?: boolean }>('POST', `${deadLettersPath(queue)}/retry`, body)

/** Retries one dead letter, and reports whether it still existed. */
export const retryDeadLetter = async (queue: Key, id: string) => (await retry(queue, { ids: [id] })).retried > 0

/** Retries all dead letters. It counts them first and sends no request beyond that number, because retried items may fail again. */
export async function retryDeadLetters(queue: Key) {
  let left = await countDeadLetters(queue, new AbortController().signal)
  while (left > 0) {
    const { retried, more } = await retry(queue, { all: true })
    left = more ? left - retried : 0
  }
}

/** Returns a handler that gives a conflict a message in the user's language, and rethrows other errors. */
const onConflict = (message: string) => (error: unknown) => {
  throw hasStatus(error, 409) ? new Error(message) : error
}

/** Cancels an item or makes it due, and reports whether there was anything to do. */
export async function changeItem(queue: Key, id: string, change: 'cancel' | 'expedite') {
  const { changed } = await write<{ changed: boolean }>('POST', `${queuePath(queue)}/items/${segment(id)}/${change}`).catch(
    onConflict(t('Nothing was changed: a consumer has claimed this item.')),
  )
  return changed
}

/** Without a login, the member records the browser's address as the author. */
export const pauseQueue = (queue: Key, reason: string) =>
  write('PUT', withQuery(`${queuePath(queue)}/pause`, { by: session.value?.user, reason }))

export const resumeQueue = (queue: Key) => write('DELETE', `${queuePath(queue)}/pause`)

/** Names a cursor and its topic. */
export type CursorName = { topic: Key; cursor: Key }

const cursorPath = ({ topic, cursor }: CursorName) => `/v1/topics/${segment(topic)}/cursors/${segment(cursor)}`

/** Moves a cursor past one message, and reports whether the cursor had not passed it yet. */
export async function skipMessage(name: CursorName, seq: number) {
  const { moved } = await write<{ moved: boolean }>('POST', withQuery(`${cursorPath(name)}/skip`, { seq })).catch(
    onConflict(t('Nothing was changed: the cursor is no longer at this message.')),
  )
  return moved
}

/** Moves a cursor, so that its next message is the one with a number, or the next one to be published if `to` is "end". */
export const seekCursor = (name: CursorName, to: string) =>
  write('POST', withQuery(`${cursorPath(name)}/seek`, { to })).catch(
    onConflict(t('Nothing was changed: this number is beyond the end of the topic.')),
  )

/** Deletes a holder's key, and reports whether it did. A key with the same name but another token belongs to a later holder, and stays. */
export async function releaseHolder({ key, token }: Place) {
  const { succeeded } = await write<{ succeeded?: boolean }>('POST', '/v3/kv/txn', {
    compare: [{ key, target: 'CREATE', result: 'EQUAL', create_revision: token }],
    success: [{ request_delete_range: { key } }],
  })
  return Boolean(succeeded)
}

/** Returns the name that addresses a listed queue or topic. Routes and commands remove one trailing slash from a name. */
export const addressOf = (listed: Key) => (listed === '' || listed.endsWith('/') ? `${listed}/` : listed)

/** Returns the prefix of the keys of the queue or topic with this address. */
export const prefixOf = (address: Key) => (address.endsWith('/') ? address : `${address}/`)
