import { useEffect } from 'preact/hooks'
import { checkSession } from '../api/session'
import { byUrl } from '../api/token'
import { hidden, pause } from '../lib/activity'
import { loginCode } from '../lib/route'

const visibleInterval = 1500
/** A token expires after five idle minutes by default, and a user without a password cannot simply log in again. */
const hiddenInterval = 60_000

/**
 * Checks the member and the login regularly while the tab is visible, even if updates are paused. A login by URL is also kept
 * alive while the tab is hidden.
 */
export function useHeartbeat() {
  const on = !loginCode.value && (!hidden.value || byUrl.value)
  const interval = hidden.value ? hiddenInterval : visibleInterval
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
  }, [on, interval])
}
