import type { Usage } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Meter } from '../../parts/Meter'
import { Table } from '../../parts/Table'

const nameOf = ({ name, other }: Usage) =>
  name && !other ? <code>{visible(name)}</code> : <span class="muted">{other ? t('All others') : t('None')}</span>

export function UsageTable({ title, rows, total }: { title: string; rows: Usage[]; total: Usage }) {
  if (rows.length === 0) return null
  return (
    <div class="card even usage">
      <Table
        label={title}
        rows={rows}
        id={({ name, other }) => `${other} ${name}`}
        columns={[
          { title, cell: nameOf },
          {
            title: t('Requests/s'),
            cell: (row) => (
              <Meter part={row.requests} of={total.requests}>
                {number(row.requests)}
              </Meter>
            ),
          },
          { title: t('Writes/s'), kind: 'number', cell: (row) => number(row.writes) },
          { title: t('In/s'), kind: 'number', cell: (row) => size(row.bytes_in) },
          { title: t('Out/s'), kind: 'number', cell: (row) => size(row.bytes_out) },
          { title: t('Watches'), kind: 'number', cell: (row) => number(row.watches) },
          { title: t('Keep-alives/s'), kind: 'number', cell: (row) => number(row.keep_alives) },
        ]}
      />
    </div>
  )
}
