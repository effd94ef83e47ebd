// Who uses the console, and what the member lets it offer.
import { batch, computed, signal } from '@preact/signals'
import { t } from '../lib/i18n'
import { closeDialog } from '../lib/overlays'
import { limitedLogin, quorum, reachable } from './connection'
import { call, expired, get, hasStatus, refusal } from './http'
import { getToken, setToken } from './token'

type Identity = {
  users_on: boolean
  user: string
  root: boolean
  roles: string[]
  quorum?: boolean
  read_only?: boolean
  writable?: { key: string; end?: string }[]
}
type Settings = { mode: 'auto' | 'full' | 'read-only'; local: boolean }

export const session = signal<Identity & Settings>()

/** How long a member may take to answer before the console treats it as unreachable or as lacking a quorum. */
const promptly = 3000

async function whoami() {
  try {
    const identity = await get<Identity>('/v1/inspect/whoami', {}, AbortSignal.timeout(promptly))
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

export async function identify() {
  const [identity, settings] = await Promise.all([whoami(), get<Settings>('/console/settings.json', {})])
  if (identity.users_on && !identity.user) throw refusal('', 401)
  batch(() => {
    if (identity.user !== session.value?.user) closeDialog()
    session.value = { ...identity, writable: identity.writable, ...settings }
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
  const current = { ...session.value, ...identity, writable: identity.writable }
  if (session.value && JSON.stringify(current) !== JSON.stringify(session.value)) await identify()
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
  await identify()
}

/** Reloading discards all that was read with the token. */
export function logOut() {
  setToken('')
  location.reload()
}

/** Why the console offers no changes, or '' if it does. */
export const readOnly = computed(() => {
  const { mode, local, users_on } = session.value ?? {}
  if (mode === 'read-only') return t('This console is read-only: the member runs with --console=read-only.')
  if (limitedLogin.value) return t('This console is read-only, because you logged in while the member had no quorum.')
  if (mode === 'full' || local || users_on) return ''
  return t(
    'This console is read-only because authentication is off and you are on another host. Enable authentication, or start the member with --console=full.',
  )
})
