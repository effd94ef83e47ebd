import { useEffect } from 'preact/hooks'
import { watch } from '../api/watch'
import { active, pause } from './activity'
import type { Key } from './text'
import { refresh } from './useLoad'

const interval = 500
const mostBytesPerInterval = 256 << 10
const rest = 3000

/**
 * Holds the page's one stream, and refreshes the page when a key with this prefix changes. If the prefix changes too fast for a
 * browser, or the user may not watch all of it, the page refreshes every few seconds instead.
 */
export function useRefreshOnChange(prefix: Key | undefined) {
  const on = active.value
  useEffect(() => {
    if (!on || prefix === undefined) return
    const abort = new AbortController()
    let received = 0
    const timer = setInterval(() => {
      if (received > 0) refresh()
      received = 0
    }, interval)

    async function follow(prefix: Key) {
      // The first message, which confirms the watch, counts too: a key may have changed since the page loaded.
      for await (const { bytes } of watch(prefix, 0, abort.signal)) {
        received += bytes
        if (received > mostBytesPerInterval) return
      }
    }

    void (async () => {
      while (!abort.signal.aborted) {
        await follow(prefix).catch(() => received++) // the refresh shows the error, if it concerns the page
        await pause(rest, abort.signal)
      }
    })()
    return () => {
      abort.abort()
      clearInterval(timer)
    }
  }, [prefix, on])
}
