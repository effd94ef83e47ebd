import type { Host, HostState, WorkerCount } from '../../api/inspect'
import type { Counts } from '../../api/registry'
import { t } from '../../lib/i18n'
import { Badge, type Tone } from '../../parts/Badge'
import { Meter } from '../../parts/Meter'
import { workerCount } from '../services/serviceCells'

/** A host's state as the console shows it. The member counts a silent host as up, because its lease has not expired. */
export type ShownState = HostState | 'silent'

const tones: Record<ShownState, Tone> = { up: 'good', silent: 'warn', suspect: 'warn', lost: 'bad', left: 'plain', unknown: 'warn' }

export const stateNames = (): Record<ShownState, string> => ({
  up: t('Up'),
  silent: t('Silent'),
  suspect: t('Suspect'),
  lost: t('Lost'),
  left: t('Left'),
  unknown: t('Unknown'),
})

/** Shows a host's state, an operator's override, and whether the agent has stopped or reports problems. */
export function HostStatus({ host: { state, silent, override, problems = [], stopped, revoked } }: { host: Host }) {
  const running = state === 'up' || state === 'suspect'
  const shown = silent ? 'silent' : state
  return (
    <span class="row">
      <Badge tone={tones[shown]}>{stateNames()[shown]}</Badge>
      {revoked && <Badge tone="info">{t('Revoked')}</Badge>}
      {override?.admin && <Badge tone="info">{override.admin === 'maintenance' ? t('Maintenance') : t('Draining')}</Badge>}
      {running && stopped && <Badge tone="warn">{t('Agent stopped')}</Badge>}
      {running && problems.length > 0 && <Badge tone="warn">{t('Agent problems')}</Badge>}
    </span>
  )
}

/** Shows how many of a host's instances get traffic, apart from the workers that its counts include. */
export function Traffic({ of, workers }: { of: Counts; workers?: WorkerCount }) {
  const instances = of.instances - (workers?.count ?? 0)
  const serving = of.serving - (workers?.serving ?? 0)
  const aside = workers?.count && workerCount(workers.count)
  if (instances === 0) return aside ? <>{aside}</> : <span class="muted">{t('No instances')}</span>
  return (
    <>
      <Meter part={serving} of={instances} tone={serving === 0 ? 'bad' : serving < instances ? 'warn' : 'good'}>
        {t('{part} of {whole}', { part: serving, whole: instances })}
      </Meter>
      {aside && <small class="aside">{aside}</small>}
    </>
  )
}
