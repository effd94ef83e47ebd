// Who uses the console, and what the member lets it offer.
import { batch, computed, signal } from '@preact/signals'
import { t } from '../lib/i18n'
import { closeDialog, dialog } from '../lib/overlays'
import { limitedLogin, quorum, reachable } from './connection'
import { call, expired, get, hasStatus, refusal } from './http'
import { byUrl, getToken, setToken } from './token'

export type KeyRange = { key: string; end?: string }

type Identity = {
  users_on: boolean
  user: string
  root: boolean
  auditor?: boolean
  roles: string[]
  quorum?: boolean
  read_only?: boolean
  readable?: KeyRange[]
  writable?: KeyRange[]
}
type Settings = { mode: 'auto' | 'full' | 'read-only'; local: boolean; program?: string }

export const session = signal<Identity & Settings>()

/** How long a member may take to answer before the console gives up on the request. */
const promptly = 3000

/** Repeats an unanswered request once, because a pause of the browser or a change of its network also ends a request. */
async function fetchIdentity() {
  const ask = () => get<Identity>('/v1/inspect/whoami', {}, AbortSignal.timeout(promptly))
  try {
    return await ask()
  } catch (error) {
    if (!hasStatus(error, 0)) throw error
    return ask()
  }
}

async function whoami() {
  try {
    const identity = await fetchIdentity()
    batch(() => {
      reachable.value = true
      quorum.value = identity.quorum !== false
    })
    return identity
  } catch (error) {
    // A proxy answers with 502 or 504 for a member that is down, and a starting member with 503.
    reachable.value = !hasStatus(error, 0, 502, 503, 504)
    throw error
  }
}

/** The latest token that the member accepted without limits. After a restart, the member accepts it only for reading. */
let ordinaryToken: string | undefined

export async function identify() {
  const token = getToken()
  const [identity, { mode, local, program }] = await Promise.all([whoami(), get<Settings>('/console/settings.json', {})])
  if (token !== getToken()) return
  if (identity.users_on && !identity.user) throw refusal('', 401)
  if (!identity.read_only) ordinaryToken = token
  // Ask for the password at once if the user did not choose a limited login, or if a dialog covers the banner that offers a new one.
  else if (identity.quorum && (token === ordinaryToken || dialog.value)) throw refusal('', 401)
  batch(() => {
    // One user's dialog is not for another user. An edit survives when authentication is enabled or disabled.
    if (identity.user && session.value?.user && identity.user !== session.value.user) closeDialog()
    session.value = { ...identity, mode, local, program }
    limitedLogin.value = Boolean(identity.read_only)
    expired.value = false
  })
}

/** Updates the state of the connection, and notices when the user's login or permissions have changed. */
export async function checkSession() {
  const token = getToken()
  const identity = await whoami()
  if (token !== getToken()) return
  if (expired.value) return identity.users_on ? undefined : identify()
  if (identity.users_on && !identity.user) throw refusal('', 401)
  if (!session.value) return
  const { mode, local, program } = session.value
  if (JSON.stringify({ ...identity, mode, local, program }) !== JSON.stringify(session.value)) await identify()
}

/** An ordinary login needs a quorum. Without one, the member issues a limited token. */
async function authenticate(credentials: { name: string; password: string }) {
  const ask = async (path: string, abort?: AbortSignal) => (await call<{ token: string }>('POST', path, credentials, abort)).token
  if (quorum.value) {
    try {
      return await ask('/v3/auth/authenticate', AbortSignal.timeout(2 * promptly))
    } catch (error) {
      if (!hasStatus(error, 0, 500, 503, 504)) throw error
    }
  }
  return ask('/v1/inspect/login')
}

export async function logIn(name: string, password: string) {
  setToken('')
  setToken(await authenticate({ name, password }))
  byUrl.value = false
  await identify()
}

/** Reloading discards all that was read with the token. */
export function logOut() {
  setToken('')
  byUrl.value = false
  location.reload()
}

/** Why the console offers no changes, or '' if it does. */
export const readOnly = computed(() => {
  const { mode, local, users_on } = session.value ?? {}
  if (mode === 'read-only') return t('This console is read-only: the member runs with --console=read-only.')
  if (limitedLogin.value)
    return t('This console is read-only, because you logged in while the member had no quorum or before it restarted.')
  if (mode === 'full' || local || users_on) return ''
  return t(
    'This console is read-only because authentication is off and you are on another host. Enable authentication, or start the member with --console=full.',
  )
})
