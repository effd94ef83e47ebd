import { type Instance, instanceTarget, registryPrefix, servicePath } from '../../api/registry'
import { shortReason } from '../../lib/checkSummary'
import { t } from '../../lib/i18n'
import { mayWrite } from '../../lib/permissions'
import { here } from '../../lib/route'
import { visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { NoEntries } from '../../parts/NoEntries'
import { HostLink } from '../../parts/SubjectLinks'
import { Table } from '../../parts/Table'
import { ResumeInstance } from './ResumeInstance'
import { Status } from './Status'
import { DrainAction } from './TrafficActions'

type Props = { service: string; instances: Instance[]; filtered: boolean; chosen?: string; local: boolean }

function addresses({ endpoints }: Instance) {
  return endpoints?.map(({ addr, port }) => visible(addr.includes(':') ? `[${addr}]:${port}` : `${addr}:${port}`)).join('\n')
}

export function InstanceTable({ service, instances, filtered, chosen, local }: Props) {
  function actions(instance: Instance) {
    return (
      <>
        <ResumeInstance service={service} instance={instance} />
        <DrainAction target={instanceTarget(service, instance.id)} />
      </>
    )
  }

  return (
    <Table
      label={t('Instances')}
      rows={instances}
      id={({ id }) => id}
      perPage={10}
      empty={
        <NoEntries filtered={filtered} icon="services">
          {t('No instances.')}
        </NoEntries>
      }
      columns={[
        {
          title: t('Instance'),
          cell: ({ id }) => (
            <a href={here({ instance: id })} aria-current={id === chosen}>
              {visible(id)}
            </a>
          ),
        },
        {
          title: t('Status'),
          cell: ({ status, reason = '' }) => (
            <div class="row">
              <Status of={status} />
              <span class="muted excerpt">{visible(shortReason(reason).replace(/\s+/g, ' '))}</span>
            </div>
          ),
        },
        { title: t('Address'), kind: 'mono', cell: addresses },
        { title: t('Host'), cell: ({ node }) => (node && local ? <HostLink name={node} /> : visible(node)) },
        {
          title: t('Tags'),
          cell: ({ tags }) => (
            <div class="row">
              {tags?.map((tag) => (
                <Badge>{visible(tag)}</Badge>
              ))}
            </div>
          ),
        },
        local &&
          mayWrite({ within: `${registryPrefix}ovr/${servicePath(service)}/` }) && { title: t('Actions'), kind: 'actions', cell: actions },
      ]}
    />
  )
}
