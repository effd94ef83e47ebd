import { useEffect, useMemo, useReducer } from 'preact/hooks'
import { hasStatus, isPassing } from '../../api/http'
import { type Change, watch } from '../../api/watch'
import { active, pause } from '../../lib/activity'
import { type Key, keyFromBase64, preview } from '../../lib/text'

type Row = { rev: number; key: Key; version: number; value: string }

type Feed = {
  /** The latest changes, newest first. */
  rows: Row[]
  /** The revision at which the watch resumes, or 0 for the present. */
  next: number
  connected?: boolean
  /** Some changes were compacted before they could be read. */
  skipped?: boolean
  error?: Error
}

export const mostRows = 1000
const renderEvery = 100

const rowOf = ({ kv }: Change): Row => ({
  rev: Number(kv.mod_revision),
  key: keyFromBase64(kv.key),
  version: Number(kv.version ?? 0),
  value: preview(kv.value),
})

async function follow(feed: Feed, prefix: Key, changed: () => void, signal: AbortSignal) {
  while (!signal.aborted) {
    try {
      for await (const { rev, changes } of watch(prefix, feed.next, signal)) {
        const rows = changes.slice(-mostRows).map(rowOf).reverse()
        feed.next = rows.length ? rows[0].rev + 1 : feed.next || rev + 1
        feed.rows = rows.concat(feed.rows).slice(0, mostRows)
        feed.connected = true
        feed.error = undefined
        changed()
      }
    } catch (error) {
      feed.connected = false
      if (signal.aborted) return
      if (hasStatus(error, 410)) {
        feed.next = 0
        feed.skipped = true
        continue
      }
      feed.error = error as Error
      changed()
      if (!isPassing(feed.error)) return
      await pause(1000, signal)
    }
  }
}

/** Holds the page's one stream. After a pause, a hidden tab or a broken connection it resumes at the revision where it stopped. */
export function useChanges(prefix: Key, from: number) {
  const feed = useMemo((): Feed => ({ rows: [], next: from }), [prefix, from])
  const [, render] = useReducer<number, void>((n) => n + 1, 0)
  const on = active.value
  useEffect(() => {
    if (!on) return
    const abort = new AbortController()
    let timer: number | undefined
    let rendered = 0
    function changed() {
      timer ??= setTimeout(
        () => {
          timer = undefined
          rendered = Date.now()
          render()
        },
        Math.max(0, rendered + renderEvery - Date.now()),
      )
    }
    void follow(feed, prefix, changed, abort.signal)
    return () => {
      abort.abort()
      clearTimeout(timer)
    }
  }, [feed, on])
  return feed
}
