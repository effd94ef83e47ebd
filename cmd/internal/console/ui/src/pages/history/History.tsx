import { type HistoryEvent, inspect } from '../../api/inspect'
import { shortIncident } from '../../lib/checkSummary'
import { ctl } from '../../lib/ctl'
import { duration, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { withLocalTimes, withZone } from '../../lib/localTime'
import { adjust, route } from '../../lib/route'
import { visible } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Badge } from '../../parts/Badge'
import { Choice } from '../../parts/Choice'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Notice } from '../../parts/Notice'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { pageSize, Table } from '../../parts/Table'

const kindNames = (): Record<HistoryEvent['kind'], string> => ({
  incident: t('Incident'),
  change: t('Change'),
  access: t('Access'),
  member: t('Member'),
  host: t('Host'),
  export: t('Export'),
  login: t('Login'),
  refusal: t('Refusal'),
})

function Description({ event: { action, detail, count = 1, state, seconds = 0 } }: { event: HistoryEvent }) {
  const states = { ongoing: t('ongoing'), ended: t('ended'), interrupted: t('end unknown') }
  const notes = [count > 1 && t('{n} times', { n: count }), state && duration(seconds), state && states[state]].filter(Boolean)
  return (
    <>
      {!state && <strong>{visible(action)} </strong>}
      {withLocalTimes(visible(state ? shortIncident(detail) : detail))}
      {notes.length > 0 && <small class="aside">{notes.join(', ')}</small>}
    </>
  )
}

function Author({ event: { automatic, user, from } }: { event: HistoryEvent }) {
  return (
    <>
      {automatic ? <span class="muted">Muster</span> : visible(user) || '–'}
      {from && <small class="aside">{visible(from)}</small>}
    </>
  )
}

export function History() {
  const { since = '24h', until, kind = '', service, host, user } = route.value.params
  const filter = {
    since: withZone(since),
    until: until && withZone(until),
    kind,
    service: service?.trim(),
    host: host?.trim(),
    user: user?.trim(),
  }
  const cursor = useCursor<string>(Object.values(filter))
  const query = { ...filter, from: cursor.at, limit: pageSize }
  const events = useLoad((signal) => inspect('events', query, signal), [query], { every: 10_000, keep: true })
  const names = kindNames()
  const tones = { critical: 'bad', warning: 'warn' } as const
  return (
    <Page title={t('History')} about={t('What happened, when, and who did it.')} command={ctl('history')}>
      <div class="row">
        <Choice<string>
          label={t('Period')}
          value={since}
          onChange={(chosen) => adjust({ since: chosen })}
          options={[
            ['1h', t('Last hour')],
            ['24h', t('Last day')],
            ['7d', t('Last week')],
            ['30d', t('Last month')],
          ]}
        />
        <select aria-label={t('Kind')} value={kind} onChange={(event) => adjust({ kind: event.currentTarget.value })}>
          <option value="">{t('All events')}</option>
          {Object.entries(names).map(([value, name]) => (
            <option key={value} value={value}>
              {name}
            </option>
          ))}
        </select>
        <Search param="service" label={t('Service')} />
        <Search param="host" label={t('Host')} />
        <Search param="user" label={t('User')} />
      </div>
      <Loaded from={events}>
        {(page) => (
          <>
            <Gaps of={page} />
            {page.restricted && <Notice>{t('Only the events that your roles may read are shown.')}</Notice>}
            <div class="card">
              <Table
                label={t('History')}
                rows={page.events}
                id={(event) => event.time + event.id}
                empty={
                  <NoEntries
                    filtered={Boolean(kind || filter.service || filter.host || filter.user || cursor.at)}
                    sees={page.restricted ? 'some' : 'all'}
                  >
                    {t('No events in this period.')}
                  </NoEntries>
                }
                columns={[
                  { title: t('Time'), cell: (event) => time(event.time) },
                  { title: t('Kind'), cell: (e) => <Badge tone={e.severity ? tones[e.severity] : 'plain'}>{names[e.kind]}</Badge> },
                  { title: t('Event'), cell: (event) => <Description event={event} /> },
                  { title: t('User'), cell: (event) => <Author event={event} /> },
                ]}
              />
              <Pager {...cursor.steps(page.next)} />
            </div>
          </>
        )}
      </Loaded>
    </Page>
  )
}
