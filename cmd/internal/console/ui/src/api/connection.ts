// The state of the member that serves the console. The shell's heartbeat keeps it current.
import { signal } from '@preact/signals'

/** False if the member did not answer the latest heartbeat. */
export const reachable = signal(true)

/** False if the member last reported that it has no leader. */
export const quorum = signal(true)

/** True if the user logged in without a quorum or before a restart. Such a token reads only the inspection API and the registry. */
export const limitedLogin = signal(false)
