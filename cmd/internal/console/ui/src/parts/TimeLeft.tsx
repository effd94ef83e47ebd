import { duration } from '../lib/format'
import { t } from '../lib/i18n'
import { Meter } from './Meter'

/** What is left of a lease. Clients renew long before the last quarter, so that is shown as a warning. */
export function TimeLeft({ ttl = 0, remaining }: { ttl?: number; remaining?: number }) {
  if (remaining === undefined) return <span class="muted">{t('Unknown')}</span>
  return (
    <Meter part={remaining} of={ttl} tone={remaining < ttl / 4 ? 'warn' : 'good'}>
      {t('{part} of {whole}', { part: duration(remaining), whole: duration(ttl) })}
    </Meter>
  )
}
