import { useEffect, useState } from 'preact/hooks'
import { quorum, reachable } from '../../api/connection'
import { inspect } from '../../api/inspect'
import { active } from '../../lib/activity'
import { useLoad } from '../../lib/useLoad'

const perPage = 20
const interval = 1000

/** An answer older than this no longer describes the present. A member may take 4 s while one of its peers hangs. */
const maxAge = 6000

/** Reports whether maxAge has passed since a time, and renders the component again when it has. */
function useExpired(received: number | undefined) {
  const [expired, setExpired] = useState<number>()
  useEffect(() => {
    const timer = received === undefined ? undefined : setTimeout(() => setExpired(received), maxAge)
    return () => clearTimeout(timer)
  }, [received])
  return received !== undefined && expired === received
}

/**
 * Polls one page of the problem list. The result is outdated if the member has stopped answering or
 * updates are paused, and stale if the member's own data may be behind the cluster's.
 */
export function useProblems(kind: string, from: string | undefined) {
  const load = useLoad(
    async (signal) => ({ ...(await inspect('problems', { kind, from, limit: perPage }, signal)), kind, received: Date.now() }),
    [kind, from],
    { every: interval, urgent: true, keep: true },
  )
  const expired = useExpired(load.data?.received)
  return {
    load,
    outdated: Boolean(load.error) || expired || !active.value || !reachable.value,
    stale: Boolean(load.data?.stale) || !quorum.value,
  }
}
