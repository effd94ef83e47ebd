import { t } from '../lib/i18n'
import { quorum } from './connection'
import { call, hasStatus, writes } from './http'
import { readOnly } from './session'

/** Every change passes through here. Afterwards the page loads its data again. */
export async function write<T>(method: 'POST' | 'PUT' | 'DELETE', path: string, body?: object, wait?: number) {
  if (readOnly.value) throw new Error(readOnly.value)
  if (!quorum.value) throw new Error(t('Nothing was changed, because the member has no quorum.'))
  try {
    return await call<T>(method, path, body, undefined, wait)
  } catch (error) {
    throw hasStatus(error, 0)
      ? new Error(t('The member did not answer. The change may have been made: check before you try again.'))
      : error
  } finally {
    writes.value++
  }
}
