import type { Host } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Card } from '../../parts/Card'
import { CheckOutput } from '../../parts/CheckOutput'
import { Facts } from '../../parts/Facts'
import { Notice } from '../../parts/Notice'
import { Since } from '../../parts/Since'
import { HostActions } from './HostActions'
import { HostStatus } from './HostStatus'

export function HostCard({ host }: { host: Host }) {
  const { state, override, since, stopped, last_contact } = host
  return (
    <Card title={<HostStatus host={host} />} actions={<HostActions host={host} />}>
      <div class="padded stack">
        {state === 'lost' && (
          <Notice tone="bad">
            {t('The host stopped renewing its lease. Check that it runs, that its agent runs, and that it can reach the cluster.')}
          </Notice>
        )}
        {host.silent && (
          <Notice tone="warn">
            {t('The cluster no longer hears this host. It will be lost when its lease expires, unless it returns.')}
          </Notice>
        )}
        {state === 'suspect' && (
          <Notice tone="warn">{t('The lease of this host is overdue. Its instances get traffic only where too few others remain.')}</Notice>
        )}
        {host.malformed && <Notice tone="warn">{t('The record of this host cannot be read: {error}', { error: host.malformed })}</Notice>}
        {override && (
          <Notice>
            {override.admin
              ? t('An operator took this host out of traffic until {time}.', { time: time(override.until) })
              : t('An operator set the weight of its instances until {time}.', { time: time(override.until) })}{' '}
            {visible(override.reason)}
          </Notice>
        )}
        <Facts
          of={[
            [t('Address'), host.address && <code>{visible(host.address)}</code>],
            [t('Release'), visible(host.release) || t('Unknown')],
            [t('Since'), since && !host.silent && <Since when={since} />],
            [t('Last contact'), last_contact ? <Since when={last_contact} /> : t('Unknown')],
            [t('Agent stopped'), stopped && <Since when={stopped} />],
          ]}
        />
        {!host.recorded && !host.malformed && (
          <p class="muted">{t('This host is known only through its instances: it has no record, or you may not read the record.')}</p>
        )}
      </div>
    </Card>
  )
}

export function AgentProblems({ host: { problems = [] } }: { host: Host }) {
  if (problems.length === 0) return null
  return (
    <Card title={t('Agent problems')}>
      <ul class="padded stack">
        {problems.map(({ part, text, since }) => (
          <li key={part + text}>
            <h3 class="caption">
              {visible(part)} · <Since when={since} />
            </h3>
            <CheckOutput text={text} />
          </li>
        ))}
      </ul>
    </Card>
  )
}
