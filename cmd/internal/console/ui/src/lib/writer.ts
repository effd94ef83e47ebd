import type { Write } from '../api/inspect'
import { t } from './i18n'
import { visible } from './text'

/** Who made a write, as far as the journal knows and the user may see. */
export function writer(by?: Write) {
  if (by?.how === 'expire') return t('Lease expiry')
  return visible([by?.user, by?.address].filter(Boolean).join(' · '))
}
