import { readFolder } from '../../api/kv'
import { type Instance, instanceTarget, registryPrefix, servicePath } from '../../api/registry'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { mayWrite } from '../../lib/permissions'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Table } from '../../parts/Table'
import { parseOverride } from './ReplacedOverride'
import { DrainAction, ResumeAction } from './TrafficActions'

/** Lists the drains of a service's instances that are no longer registered, so that they can be extended or ended. */
export function StoppedInstances({ service, registered }: { service: string; registered: Instance[] }) {
  const folder = `${registryPrefix}ovr/${servicePath(service)}/`
  // A user who may not read the overrides sees no list.
  const { data = [] } = useLoad((signal) => readFolder(folder, signal), [folder])
  const ids = new Set(registered.map(({ id }) => id))
  const stopped = data
    .map(({ key, value }) => ({ id: key.slice(folder.length), override: parseOverride(value) }))
    .filter(({ id, override }) => override.admin && !ids.has(id))
  if (stopped.length === 0) return null

  const actions = ({ id }: { id: string }) => (
    <>
      <ResumeAction target={instanceTarget(service, id)} />
      <DrainAction target={instanceTarget(service, id)}>{t('Extend drain')}</DrainAction>
    </>
  )
  return (
    <Card title={t('Stopped during a drain')}>
      <Table
        label={t('Stopped during a drain')}
        rows={stopped}
        id={({ id }) => id}
        perPage={10}
        empty={null}
        columns={[
          { title: t('Instance'), cell: ({ id }) => visible(id) },
          {
            title: t('Drain'),
            cell: ({ override: { by = '–', until = 0, reason } }) =>
              `${t('Set by {who} until {time}.', { who: by, time: time(1000 * until) })} ${visible(reason)}`,
          },
          mayWrite({ within: folder }) && { title: t('Actions'), kind: 'actions', cell: actions },
        ]}
      />
    </Card>
  )
}
