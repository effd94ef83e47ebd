// When pages load their data again.
import { computed, signal } from '@preact/signals'
import { expired } from '../api/http'

export const hidden = signal(document.hidden)
document.addEventListener('visibilitychange', () => (hidden.value = document.hidden))

/** The user has stopped automatic updates. */
export const paused = signal(false)

/** Streams are open and timers run only while this is true. */
export const active = computed(() => !hidden.value && !paused.value && !expired.value)

/** Waits for a time, or until the signal aborts. */
export function pause(ms: number, signal: AbortSignal) {
  return new Promise<void>((resolve) => {
    const done = () => {
      clearTimeout(timer)
      signal.removeEventListener('abort', done)
      resolve()
    }
    const timer = setTimeout(done, ms)
    signal.addEventListener('abort', done)
  })
}
