import { type Instance, instanceTarget } from '../../api/registry'
import { readOnly } from '../../api/session'
import { t } from '../../lib/i18n'
import { here } from '../../lib/route'
import { visible } from '../../lib/text'
import { Action } from '../../parts/Action'
import { Badge } from '../../parts/Badge'
import { Empty } from '../../parts/Empty'
import { Table } from '../../parts/Table'
import { Drain } from './Drain'
import { Resume } from './Resume'
import { Status } from './Status'

type Props = { service: string; instances: Instance[]; chosen?: string; local: boolean }

function addresses({ endpoints }: Instance) {
  return endpoints?.map(({ addr, port }) => visible(addr.includes(':') ? `[${addr}]:${port}` : `${addr}:${port}`)).join('\n')
}

export function InstanceTable({ service, instances, chosen, local }: Props) {
  function actions({ id, override }: Instance) {
    const target = instanceTarget(service, id)
    return (
      <>
        {override && <Action opens={<Resume target={target} />}>{t('Resume')}</Action>}
        <Action opens={<Drain target={target} />}>{t('Drain')}</Action>
      </>
    )
  }

  return (
    <Table
      label={t('Instances')}
      rows={instances}
      id={({ id }) => id}
      perPage={10}
      empty={<Empty icon="services">{t('No instances.')}</Empty>}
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
          cell: ({ status, reason }) => (
            <div class="row">
              <Status of={status} />
              <span class="muted">{visible(reason)}</span>
            </div>
          ),
        },
        { title: t('Address'), kind: 'mono', cell: addresses },
        { title: t('Node'), cell: ({ node }) => visible(node) },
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
        local && !readOnly.value && { title: t('Actions'), kind: 'actions', cell: actions },
      ]}
    />
  )
}
