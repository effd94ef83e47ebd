import { listNodes, nodeTarget } from '../../api/registry'
import { readOnly } from '../../api/session'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Empty } from '../../parts/Empty'
import { Loaded } from '../../parts/Loaded'
import { Table } from '../../parts/Table'
import { Drain } from './Drain'
import { Resume } from './Resume'
import { trafficColumns } from './trafficColumns'

export function NodeList({ dc, filter }: { dc?: string; filter: string }) {
  const nodes = useLoad((signal) => listNodes(dc, signal), [dc], { every: dc ? 3000 : undefined })
  return (
    <div class="card">
      <Loaded from={nodes}>
        {(all) => (
          <Table
            key={filter}
            label={t('Nodes')}
            rows={all.filter(({ node }) => node.includes(filter))}
            id={({ node }) => node}
            empty={<Empty>{t('Nothing matches.')}</Empty>}
            columns={[
              { title: t('Node'), cell: ({ node }) => <strong>{visible(node)}</strong> },
              ...trafficColumns(),
              !dc &&
                !readOnly.value && {
                  title: t('Actions'),
                  kind: 'actions',
                  cell: ({ node, serving }) => (
                    <>
                      {serving === 0 && <Action opens={<Resume target={nodeTarget(node)} />}>{t('Resume')}</Action>}
                      <Action opens={<Drain target={nodeTarget(node)} />}>{t('Drain')}</Action>
                    </>
                  ),
                },
            ]}
          />
        )}
      </Loaded>
    </div>
  )
}
