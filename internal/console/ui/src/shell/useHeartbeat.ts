import { useEffect } from 'preact/hooks'
import { checkSession } from '../api/session'
import { hidden, pause } from '../lib/activity'

const interval = 1500

/** Checks the member and the login regularly while the tab is visible, even if updates are paused. */
export function useHeartbeat() {
  const on = !hidden.value
  useEffect(() => {
    const abort = new AbortController()
    async function beat() {
      while (!abort.signal.aborted) {
        await checkSession().catch(() => {}) // the banner or the login form reports the failure
        await pause(interval, abort.signal)
      }
    }
    if (on) void beat()
    return () => abort.abort()
  }, [on])
}
