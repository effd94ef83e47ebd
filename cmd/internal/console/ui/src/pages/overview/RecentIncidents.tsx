import { inspect } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { useLoad } from '../../lib/useLoad'

/** Keeps "All is well" from hiding what happened last night. */
export function RecentIncidents() {
  const { data } = useLoad((signal) => inspect('events', { kind: 'incident' }, signal), [], { every: 60_000 })
  if (!data?.events.length) return null
  const n = `${data.events.length}${data.next ? '+' : ''}`
  return <a href={link('history', { kind: 'incident' })}>{t('Incidents in the last day: {n}', { n })}</a>
}
