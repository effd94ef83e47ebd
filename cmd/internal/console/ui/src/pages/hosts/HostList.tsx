import { inspect } from '../../api/inspect'
import { hostPrefix } from '../../api/records'
import { instancePrefix } from '../../api/registry'
import { number, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { mayWrite, readableShare } from '../../lib/permissions'
import { adjust, route } from '../../lib/route'
import { visible } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Choice } from '../../parts/Choice'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { HostLink } from '../../parts/SubjectLinks'
import { pageSize, Table } from '../../parts/Table'
import { HostActions } from './HostActions'
import { HostStatus, type ShownState, stateNames, Traffic } from './HostStatus'

const states: ShownState[] = ['up', 'silent', 'suspect', 'lost', 'left', 'unknown']

export function HostList({ search }: { search: string }) {
  const state = states.find((known) => known === route.value.params.state) ?? ''
  const cursor = useCursor<string>([search, state])
  const selection = state === 'silent' ? { silent: 'only' } : { state, silent: state === 'up' && 'none' }
  const query = { search, ...selection, from: cursor.at, limit: pageSize, workers: true }
  const hosts = useLoad((signal) => inspect('hosts', query, signal), [query], { every: 2000, keep: true })
  const silent = hosts.data?.silent ?? 0
  const counts = hosts.data && { ...hosts.data.counts, up: hosts.data.counts.up - silent, silent }
  const offered = states.filter((of) => (of !== 'unknown' && of !== 'silent') || of === state || counts?.[of])
  const label = (of: ShownState) => (counts ? `${stateNames()[of]} ${number(counts[of])}` : stateNames()[of])
  const empty = (
    <NoEntries
      filtered={Boolean(search || state || cursor.at)}
      sees={readableShare(hostPrefix, instancePrefix)}
      icon="hosts"
      example="muster agent --config /etc/muster/agent.yaml"
    >
      {t('No hosts.')}
    </NoEntries>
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
                  { title: t('Since'), cell: (host) => (host.silent ? '–' : time(host.since)) },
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
