import { inspect, type Lease } from '../../api/inspect'
import { readOnly, session } from '../../api/session'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { route } from '../../lib/route'
import { keyFromBase64 } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Badge } from '../../parts/Badge'
import { Gaps } from '../../parts/Gaps'
import { KeyLink } from '../../parts/KeyLink'
import { LeaseLink } from '../../parts/LeaseLink'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { pageSize, Table } from '../../parts/Table'
import { TimeLeft } from '../../parts/TimeLeft'
import { Revoke } from './Revoke'

/** All leases with their first keys, or the chosen lease with all its keys. */
export function Leases() {
  const id = route.value.params.lease?.trim()
  const cursor = useCursor<string>([id])
  const leases = useLoad((signal) => inspect('leases', id ? { id } : { from: cursor.at, limit: pageSize }, signal), [id, cursor.at], {
    every: 1000,
    keep: true,
  })

  function keysOf({ keys, key_count }: Lease) {
    const shown = id ? keys : keys.slice(0, 2)
    return (
      <ul class="links">
        {shown.map((key) => (
          <li>
            <KeyLink name={keyFromBase64(key)} />
          </li>
        ))}
        {key_count > shown.length && <li class="muted">{t('{n} more are not shown.', { n: key_count - shown.length })}</li>}
      </ul>
    )
  }

  return (
    <Page
      title={t('Leases')}
      about={t('A lease deletes its keys when its client stops renewing it.')}
      command={id ? ctl('lease timetolive', [id], { keys: true }) : ctl('lease list')}
    >
      <div class="row">
        <Search param="lease" label={t('Lease ID')} />
      </div>
      <div class="card">
        <Loaded from={leases}>
          {(page) => (
            <>
              <Gaps of={page} />
              <Table
                label={t('Leases')}
                rows={page.leases}
                id={({ id }) => id}
                empty={
                  <NoEntries
                    filtered={Boolean(cursor.at)}
                    sees={session.value?.root ? 'all' : 'some'}
                    icon="leases"
                    example="muster ctl lease grant 60"
                  >
                    {t('No leases.')}
                  </NoEntries>
                }
                columns={[
                  { title: t('Lease'), kind: 'mono', cell: ({ id }) => <LeaseLink id={id} /> },
                  {
                    title: t('Time left'),
                    cell: (lease) => (lease.suspect ? <Badge tone="warn">{t('Suspect')}</Badge> : <TimeLeft {...lease} />),
                  },
                  { title: t('Keys'), cell: keysOf },
                  !readOnly.value &&
                    page.leases.some((lease) => lease.writable) && {
                      title: t('Actions'),
                      kind: 'actions',
                      cell: (lease) =>
                        lease.writable && (
                          <Action kind="danger" opens={<Revoke lease={lease} />}>
                            {t('Revoke')}
                          </Action>
                        ),
                    },
                ]}
              />
              <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
            </>
          )}
        </Loaded>
      </div>
    </Page>
  )
}
