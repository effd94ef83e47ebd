import type { Key } from '../lib/text'
import { noAnswer, refusal, send } from './http'
import { type KeyValue, prefixRange } from './kv'

export type Change = { type?: 'DELETE'; kv: KeyValue }

/** Watches a prefix from a revision, or from now if that is 0. It reads with fetch because EventSource can't send a token. */
export async function* watch(prefix: Key, from: number, signal: AbortSignal) {
  const answer = await send('POST', '/v3/watch', { create_request: { ...prefixRange(prefix), start_revision: from } }, signal)
  const reader = answer.body!.pipeThrough(new TextDecoderStream()).getReader()
  let unfinished = ''
  try {
    for (;;) {
      const { value } = await reader.read().catch(() => ({ value: undefined }))
      if (value === undefined) throw noAnswer()
      const lines = value.split('\n')
      lines[0] = unfinished + lines[0]
      unfinished = lines.pop()!
      for (const line of lines) {
        const { result, error } = JSON.parse(line)
        if (error) throw refusal(error.message, 503)
        if (result.canceled) throw refusal(result.compact_revision ? 'has been compacted' : (result.cancel_reason ?? ''), 400)
        yield { rev: Number(result.header.revision), changes: (result.events ?? []) as Change[], bytes: line.length }
      }
    }
  } finally {
    reader.cancel().catch(() => {}) // it fails if the stream has ended already
  }
}
