import type { Counts } from '../../api/registry'
import { t } from '../../lib/i18n'
import { Badge } from '../../parts/Badge'
import { Meter } from '../../parts/Meter'
import type { Column } from '../../parts/Table'

export const toneOf = ({ serving, instances }: Counts) => (serving === 0 ? 'bad' : serving < instances ? 'warn' : 'good')

/** The columns that the lists of services and of nodes share. */
export function trafficColumns(): Column<Counts>[] {
  const words = { good: t('Serving'), warn: t('Partly serving'), bad: t('Not serving') }
  return [
    { title: t('Status'), cell: (row) => <Badge tone={toneOf(row)}>{words[toneOf(row)]}</Badge> },
    {
      title: t('Instances with traffic'),
      cell: (row) => (
        <Meter part={row.serving} of={row.instances} tone={toneOf(row)}>
          {t('{part} of {whole}', { part: row.serving, whole: row.instances })}
        </Meter>
      ),
    },
  ]
}
