import { inspect } from '../../api/inspect'
import type { Instance } from '../../api/registry'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { writer } from '../../lib/writer'
import { Card } from '../../parts/Card'
import { CheckOutput } from '../../parts/CheckOutput'
import { ExplainLink } from '../../parts/ExplainLink'
import { Facts } from '../../parts/Facts'
import { Failure } from '../../parts/Failure'
import { LeaseLink } from '../../parts/LeaseLink'
import { Notice } from '../../parts/Notice'
import { TimeLeft } from '../../parts/TimeLeft'
import { ResumeInstance } from './ResumeInstance'
import { Status } from './Status'

/** One instance in full. Checks and lease are known only in the instance's own data centre. */
export function InstanceCard({ service, instance, local }: { service: string; instance: Instance; local: boolean }) {
  const { id, override } = instance
  const load = useLoad(
    async (signal) => (local ? inspect('service', { name: service, from: id, limit: 1 }, signal) : undefined),
    [service, id, local],
    { every: 1000 },
  )
  const more = load.data?.instances.find((found) => found.id === id)
  const output = local ? more?.output : !override && instance.reason
  return (
    <Card
      title={
        <>
          {visible(id)}
          <Status of={instance.status} />
        </>
      }
      actions={
        local && (
          <>
            <ResumeInstance service={service} instance={instance} />
            <ExplainLink kind="service" name={`${service}/${id}`} />
          </>
        )
      }
    >
      <div class="padded stack" aria-busy={load.busy}>
        <Failure error={load.error} />
        {override && (
          <Notice>
            {t('Set by {who} until {time}.', { who: override.by ?? '', time: time(1000 * (override.until ?? 0)) })}{' '}
            {visible(override.reason)}
          </Notice>
        )}
        {output && (
          <div>
            <h3 class="caption">{t('Check output')}</h3>
            <CheckOutput text={output} />
          </div>
        )}
        <Facts
          of={[
            ...(more?.checks ?? []).map(({ id, status }) => [t('Check {id}', { id }), <Status of={status} />] as const),
            [t('Since'), more?.since && time(more.since)],
            [t('Owner'), visible(more?.owner)],
            [t('Written by'), writer(more?.by)],
            [t('Lease'), more?.lease && <LeaseLink id={more.lease} />],
            [t('Time left'), more?.lease && <TimeLeft ttl={more.ttl} remaining={more.remaining} />],
            [t('Weight'), instance.weight],
            [t('Version'), visible(instance.version)],
            [t('Registered as'), visible([instance.original_name, instance.original_id].filter(Boolean).join(' / '))],
            [t('Zone'), visible(instance.zone)],
            [
              t('Metadata'),
              Object.entries(instance.meta ?? {})
                .map((pair) => visible(pair.join('=')))
                .join(', '),
            ],
          ]}
        />
      </div>
    </Card>
  )
}
