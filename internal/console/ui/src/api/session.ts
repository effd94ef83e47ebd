// Who uses the console, and what the member lets it offer.
import { batch, computed, signal } from '@preact/signals'
import { t } from '../lib/i18n'
import { closeDialog } from '../lib/overlays'
import { call, expired, get, refusal, setToken } from './http'

type Identity = { users_on: boolean; user: string; root: boolean; roles: string[] }
type Settings = { mode: 'auto' | 'full' | 'read-only'; local: boolean }

export const session = signal<Identity & Settings>()

export async function identify() {
  const [identity, settings] = await Promise.all([get<Identity>('/v1/inspect/whoami', {}), get<Settings>('/console/settings.json', {})])
  if (identity.users_on && !identity.user) throw refusal('', 401)
  batch(() => {
    if (identity.user !== session.value?.user) closeDialog()
    session.value = { ...identity, ...settings }
    expired.value = false
  })
}

export async function logIn(name: string, password: string) {
  setToken('')
  setToken((await call<{ token: string }>('POST', '/v3/auth/authenticate', { name, password })).token)
  await identify()
}

/** Reloading forgets the token and all that was read with it. */
export const logOut = () => location.reload()

/** Why the console offers no changes, or '' if it does. */
export const readOnly = computed(() => {
  const { mode, local, users_on } = session.value ?? {}
  if (mode === 'read-only') return t('This console is read-only: the member runs with --console=read-only.')
  if (mode === 'full' || local || users_on) return ''
  return t(
    'This console is read-only because authentication is off and you are on another host. Enable authentication, or start the member with --console=full.',
  )
})
