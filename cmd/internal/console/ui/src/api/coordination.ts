// Changes to locks and work queues.
import { t } from '../lib/i18n'
import { type Bytes, encode, fromBase64, hex, type Key, keyBytes, keyFromBase64 } from '../lib/text'
import { quorum } from './connection'
import { get, Refusal } from './http'
import { inspect, type Place } from './inspect'
import { write } from './write'

/** A dead letter. Its value may be only the beginning of the stored value, whose length is the size. */
export type DeadLetter = { id: string; attempts: number; reason: string; put: string; size: number; value: Bytes }

type Listed = Omit<DeadLetter, 'value'> & { value?: string; value_base64?: string }

/** The name is one segment of the path, although it may contain slashes and bytes that are not UTF-8. */
function deadLettersPath(queue: Key) {
  const segment = Array.from(keyBytes(queue), (byte) =>
    /[\w-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : `%${hex(byte)}`,
  )
  return `/v1/queues/${segment.join('')}/dead`
}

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
