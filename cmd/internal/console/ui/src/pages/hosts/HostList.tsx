import { type HostState, inspect } from '../../api/inspect'
import { number, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { mayWrite } from '../../lib/permissions'
import { adjust, route } from '../../lib/route'
import { visible } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Choice } from '../../parts/Choice'
import { Empty } from '../../parts/Empty'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { HostLink } from '../../parts/SubjectLinks'
import { pageSize, Table } from '../../parts/Table'
import { HostActions } from './HostActions'
import { HostStatus, stateNames, Traffic } from './HostStatus'

const states: HostState[] = ['up', 'suspect', 'lost', 'left', 'unknown']

export function HostList({ search }: { search: string }) {
  const state = states.find((known) => known === route.value.params.state) ?? ''
  const cursor = useCursor<string>([search, state])
  const query = { search, state, from: cursor.at, limit: pageSize, workers: true }
  const hosts = useLoad((signal) => inspect('hosts', query, signal), [query], { every: 2000, keep: true })
  const counts = hosts.data?.counts
  const offered = states.filter((of) => of !== 'unknown' || of === state || counts?.unknown)
  const label = (of: HostState) => (counts ? `${stateNames()[of]} ${number(counts[of])}` : stateNames()[of])
  const empty =
    search || state || cursor.at ? (
      <Empty>{t('Nothing matches.')}</Empty>
    ) : (
      <Empty icon="hosts" example="muster agent --config /etc/muster/agent.yaml">
        {t('No hosts.')}
      </Empty>
    )
  return (
    <>
      <div class="row">
        <Search param="q" label={t('Search hosts')} />
        <Choice<string>
          label={t('Status')}
          value={state}
          onChange={(chosen) => adjust({ state: chosen })}
          options={[['', t('All hosts')], ...offered.map((of): [string, string] => [of, label(of)])]}
        />
      </div>
      <Loaded from={hosts}>
        {(page) => (
          <>
            <Gaps of={page} />
            <div class="card">
              <Table
                label={t('Hosts')}
                rows={page.hosts}
                id={({ name }) => name}
                empty={empty}
                columns={[
                  { title: t('Host'), cell: ({ name }) => <HostLink name={name} /> },
                  { title: t('Status'), cell: (host) => <HostStatus host={host} /> },
                  { title: t('Since'), cell: ({ since }) => time(since) },
                  { title: t('Address'), kind: 'mono', cell: ({ address }) => visible(address) || '–' },
                  { title: t('Release'), cell: ({ release }) => visible(release) || '–' },
                  { title: t('Instances with traffic'), cell: (host) => <Traffic of={host} workers={page.workers?.[host.name]} /> },
                  mayWrite({ within: '/muster/' }) && { title: t('Actions'), kind: 'actions', cell: (host) => <HostActions host={host} /> },
                ]}
              />
              <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
            </div>
          </>
        )}
      </Loaded>
    </>
  )
}
