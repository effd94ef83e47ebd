// The login URL that "muster ctl console" prints. Its code is traded for an ordinary token.
import { batch, signal } from '@preact/signals'
import { loginCode } from '../lib/route'
import { call, expired, hasStatus } from './http'
import { identify } from './session'
import { byUrl, setToken } from './token'

/** Why the last login URL failed, if it did. */
export const urlFailure = signal<'spent' | Error>()

/** Spends the code of a login URL. If that fails, an earlier login of the tab continues. */
export async function logInByUrl(code: string) {
  let failure: typeof urlFailure.value
  try {
    setToken((await call<{ token: string }>('POST', '/v1/console/login', { code })).token)
    batch(() => {
      byUrl.value = true
      expired.value = false
    })
    await identify().catch(() => {}) // the page keeps trying
  } catch (error) {
    failure = hasStatus(error, 410) ? 'spent' : (error as Error)
  }
  batch(() => {
    urlFailure.value = failure
    if (loginCode.value === code) loginCode.value = ''
  })
}
