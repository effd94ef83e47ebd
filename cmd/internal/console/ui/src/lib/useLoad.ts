import { signal } from '@preact/signals'
import { useLayoutEffect, useState } from 'preact/hooks'
import { limitedLogin, quorum } from '../api/connection'
import { isPassing, writes } from '../api/http'
import { active, pause } from './activity'

export type Load<T> = { data?: T; error?: Error; busy: boolean }

type Options = {
  /** Loads again this many milliseconds after each answer. */
  every?: number
  /** Goes on showing the old data while other inputs load, so that a list doesn't flicker as the user types. */
  keep?: boolean
  /** Loads again only after a write: for what the user is asked to confirm. */
  still?: boolean
  /** Counts `every` from the start of a request, and takes no rest after a slow answer. */
  urgent?: boolean
}

const retryAfter = 2000

/** After an answer, a request rests for some multiple of the time it took: a busy store must not make a page search without a break. */
const restAfter = (took: number) => Math.min(4 * took, 3000)

const refreshes = signal(0)

/** Makes everything on the page load again. */
export const refresh = () => void refreshes.value++

/**
 * Loads data, and again when an input changes, after a write, on refresh() and when the tab is shown again.
 * A write aborts the requests under way, so that no answer from before the write is shown after it.
 */
export function useLoad<T>(
  load: (signal: AbortSignal) => Promise<T>,
  inputs: unknown[],
  { every, keep, still, urgent }: Options = {},
): Load<T> {
  const [last, setLast] = useState<{ id?: string; written?: number; data?: T; error?: Error }>({})
  const id = JSON.stringify(inputs)
  const written = writes.value
  // A request may hang or be refused because of these, so it is repeated when they change.
  const access = still ? '' : `${quorum.value} ${limitedLogin.value}`

  useLayoutEffect(() => {
    const abort = new AbortController()
    let timer: number | undefined
    let running = false
    let again = false

    async function run() {
      again = running
      if (running) return
      running = true
      clearTimeout(timer)
      const start = performance.now()
      const { data, error } = await load(abort.signal).then(
        (data) => ({ data, error: undefined }),
        (error: Error) => ({ data: undefined, error }),
      )
      if (abort.signal.aborted) return
      const retry = error && isPassing(error)
      setLast((old) => ({ id, written, error, data: retry && old.id === id && old.written === written ? old.data : data }))
      const took = performance.now() - start
      await pause(urgent ? 0 : restAfter(took), abort.signal)
      if (abort.signal.aborted) return
      running = false
      const wait = again ? 0 : retry ? retryAfter : urgent && every ? Math.max(every - took, every / 4) : every
      if (wait !== undefined) timer = setTimeout(() => active.value && run(), wait)
    }

    let subscribed = false // subscribe() also calls back at once
    const causes = still ? [] : [refreshes, active]
    const stops = causes.map((cause) => cause.subscribe(() => subscribed && active.value && void run()))
    subscribed = true
    void run()
    return () => {
      abort.abort()
      clearTimeout(timer)
      stops.forEach((stop) => stop())
    }
  }, [id, written, every, access])

  if (last.id !== id) return { data: keep ? last.data : undefined, busy: true }
  return { data: last.data, error: last.error, busy: last.written !== written }
}
