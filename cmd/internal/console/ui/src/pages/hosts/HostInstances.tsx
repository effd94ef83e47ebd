import type { Host, HostInstance } from '../../api/inspect'
import { instancePrefix } from '../../api/registry'
import { shortReason } from '../../lib/checkSummary'
import { t } from '../../lib/i18n'
import { readableShare } from '../../lib/permissions'
import { link } from '../../lib/route'
import { visible } from '../../lib/text'
import { Card } from '../../parts/Card'
import { CheckOutput } from '../../parts/CheckOutput'
import { NoEntries } from '../../parts/NoEntries'
import { ServiceLink } from '../../parts/SubjectLinks'
import { Table } from '../../parts/Table'
import { failingFirst } from '../services/failingFirst'
import { trafficTitle } from '../services/serviceCells'
import { Status } from '../services/Status'

const maxOutputs = 20

/** Shows what the checks of a host's instances report. */
export function CheckOutputs({ instances }: { instances: HostInstance[] }) {
  const failing = instances.filter(({ output }) => output)
  if (failing.length === 0) return null
  return (
    <Card title={t('Check output')}>
      <ul class="padded stack">
        {failing.slice(0, maxOutputs).map(({ service, id, output = '' }) => (
          <li key={`${service}/${id}`}>
            <h3 class="caption">{visible(`${service}/${id}`)}</h3>
            <CheckOutput text={shortReason(output)} />
          </li>
        ))}
        {failing.length > maxOutputs && <li class="muted">{t('{n} more are not shown.', { n: failing.length - maxOutputs })}</li>}
      </ul>
    </Card>
  )
}

/** Lists a host's instances, failing ones first. If they have expired, it lists the services in the host's record instead. */
export function HostInstances({ host: { services = [], more_services }, instances }: { host: Host; instances: HostInstance[] }) {
  if (instances.length === 0 && services.length > 0) {
    return (
      <Card title={t('Services that this host last ran')}>
        <ul class="padded subjects">
          {services.map((name) => (
            <li key={name}>
              <ServiceLink name={name} />
            </li>
          ))}
          {!!more_services && <li class="muted">{t('{n} more are not shown.', { n: more_services })}</li>}
        </ul>
      </Card>
    )
  }
  return (
    <Card title={trafficTitle(instances)}>
      <Table
        label={t('Instances')}
        rows={failingFirst(instances)}
        id={({ service, id }) => `${service}/${id}`}
        empty={
          <NoEntries sees={readableShare(instancePrefix)} icon="services">
            {t('No instances.')}
          </NoEntries>
        }
        columns={[
          { title: t('Service'), cell: ({ service }) => <ServiceLink name={service} /> },
          { title: t('Instance'), cell: ({ service, id }) => <a href={link('services', { service, instance: id })}>{visible(id)}</a> },
          { title: t('Status'), cell: ({ status }) => <Status of={status} /> },
        ]}
      />
    </Card>
  )
}
