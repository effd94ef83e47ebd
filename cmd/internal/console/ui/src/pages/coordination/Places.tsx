import type { Place } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { writer } from '../../lib/writer'
import { Badge } from '../../parts/Badge'
import { LeaseLink } from '../../parts/LeaseLink'
import { Age } from '../../parts/Since'
import { type Column, Table } from '../../parts/Table'

type Props = {
  name: string
  of: { holders: Place[]; waiters: Place[] }
  total: number
  holderIs: string
  detail?: Column<Place>
  actions?: Column<Place> | false
}

/** The holders of a lock, an election or a queue's items, and then the waiters in order. */
export function Places({ name, of: { holders, waiters }, total, holderIs, detail, actions = false }: Props) {
  const places = [...holders, ...waiters]

  function standing(place: Place) {
    const n = waiters.indexOf(place) + 1
    return n ? <Badge>{t('Waiter {n}', { n })}</Badge> : <Badge tone="good">{holderIs}</Badge>
  }

  return (
    <div class="even places">
      <Table
        label={name}
        rows={places}
        id={({ key }) => key}
        perPage={10}
        columns={[
          { title: t('Status'), cell: standing },
          detail ?? false,
          { title: t('Client'), cell: ({ by }) => writer(by) || '–' },
          { title: t('Lease'), cell: ({ lease }) => lease && <LeaseLink id={lease} /> },
          { title: t('Fencing token'), kind: 'number', cell: ({ token }) => token || '–' },
          {
            title: t('Age'),
            kind: 'number',
            cell: ({ since, since_at_least }) =>
              since ? (
                <time dateTime={since}>
                  {since_at_least && '≥ '}
                  <Age when={since} />
                </time>
              ) : (
                '–'
              ),
          },
          actions,
        ]}
      />
      {total > places.length && <p class="pager muted">{t('{n} more are not shown.', { n: total - places.length })}</p>}
    </div>
  )
}
