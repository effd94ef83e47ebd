import { inspect, type QueueItem } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { duration, number, roughTime, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { adjust, link } from '../../lib/route'
import { shorten } from '../../lib/shorten'
import { fromBase64, type Key, keyBytes, visible } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { Choice } from '../../parts/Choice'
import { Empty } from '../../parts/Empty'
import { Facts } from '../../parts/Facts'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { type Column, Table } from '../../parts/Table'
import { CancelAction, ExpediteAction } from './ItemActions'
import { PauseAction, PauseNotice } from './Pause'
import { detailsColumn, PayloadDetails, valueColumn } from './PayloadDetails'

type State = 'ready' | 'delayed' | 'claimed'

/** A page of items, with the state that it lists and the time at which it arrived. */
type Listing = { items: QueueItem[]; state: State; received: number }

const perPage = 20

const withCount = (name: string, n?: number) => (n === undefined ? name : `${name} ${number(n)}`)

function ItemDetails({ item }: { item: QueueItem }) {
  return (
    <PayloadDetails title={t('Item {id}', { id: item.id })} payload={item}>
      <Facts
        of={[
          [t('Added'), time(item.put)],
          [t('Priority'), String(item.priority)],
          [t('Attempts'), number(item.attempts)],
          [t('Size'), size(item.size)],
        ]}
      />
      {item.reason && (
        <>
          <h3>{t('Last failure')}</h3>
          <pre class="code" tabIndex={0}>
            {visible(item.reason, '\n\t')}
          </pre>
        </>
      )}
    </PayloadDetails>
  )
}

function ItemActions({ queue, item, state }: { queue: Key; item: QueueItem; state: State }) {
  const target = { queue, id: item.id, value: fromBase64(item.value) }
  return (
    <>
      {state === 'delayed' && <ExpediteAction {...target} />}
      {state !== 'claimed' && <CancelAction {...target} />}
    </>
  )
}

/** Returns the columns, without those that no item has a value for. */
function columnsFor(queue: Key, { items, state, received }: Listing): (Column<QueueItem> | false)[] {
  const hasDelays = items.some(({ remaining }) => remaining !== undefined)
  return [
    valueColumn(),
    items.some(({ malformed }) => malformed) && {
      title: t('Status'),
      cell: ({ malformed }) => malformed && <Badge tone="warn">{t('Unknown format')}</Badge>,
    },
    items.some(({ reason }) => reason) && { title: t('Last failure'), cell: ({ reason }) => reason && shorten(reason) },
    hasDelays && {
      title: t('Ready in'),
      kind: 'number',
      cell: ({ remaining }) => (remaining === undefined ? '–' : duration(remaining)),
    },
    items.some(({ priority }) => priority) && { title: t('Priority'), kind: 'number', cell: ({ priority }) => number(priority) },
    { title: t('Attempts'), kind: 'number', cell: ({ attempts }) => number(attempts) },
    // Delayed items need the room for their due times and actions. The details have these two.
    !hasDelays && { title: t('Size'), kind: 'number', cell: (item) => size(item.size) },
    !hasDelays && { title: t('Added'), kind: 'number', cell: ({ put }) => time(put) },
    hasDelays && {
      title: t('Due'),
      kind: 'number',
      cell: ({ remaining }) => (remaining === undefined ? '–' : roughTime(received + remaining * 1000)),
    },
    detailsColumn(
      (item) => <ItemDetails item={item} />,
      (item) => <ItemActions queue={queue} item={item} state={state} />,
    ),
  ]
}

/** The items of one queue that are ready, delayed or claimed. */
export function Items({ queue, state }: { queue: Key; state: State }) {
  const cursor = useCursor<string>([queue, state])
  const query = { queue: keyBytes(queue), state, from: cursor.at, limit: perPage }
  // The previous page stays while the next one loads, so it carries the state that it lists.
  const load = async (signal: AbortSignal) => ({ ...(await inspect('items', query, signal)), state, received: Date.now() })
  const items = useLoad(load, [queue, state, cursor.at], { every: 2000, keep: true })
  const states = (
    <Choice<State>
      label={t('View')}
      value={state}
      onChange={(view) => adjust({ view })}
      options={[
        ['ready', withCount(t('Ready'), items.data?.ready)],
        ['delayed', withCount(t('Delayed'), items.data?.delayed)],
        ['claimed', withCount(t('Claimed'), items.data?.claimed)],
      ]}
    />
  )
  const none = { ready: t('No item is ready.'), delayed: t('No item is delayed.'), claimed: t('No item is claimed.') }
  return (
    <Page
      title={t('Queue items')}
      about={t('Highest priority first, then oldest first. Reading an item here does not claim it.')}
      command={ctl('queue peek', [keyBytes(queue)], { all: true })}
      actions={
        <a class="button" href={link('queues')}>
          {t('All queues')}
        </a>
      }
    >
      <Card
        title={<code>{queue}</code>}
        actions={
          <>
            {states}
            {items.data && <PauseAction queue={queue} pause={items.data.paused} />}
          </>
        }
      >
        <PauseNotice pause={items.data?.paused} />
        <Loaded from={items}>
          {(page) => (
            <div class="payloads">
              <Gaps of={page} />
              <Table
                label={t('Queue items')}
                rows={page.items}
                id={({ id }) => id}
                columns={columnsFor(queue, page)}
                empty={<Empty icon="queues">{page[page.state] > 0 ? t('No more items.') : none[page.state]}</Empty>}
              />
              <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page[page.state] })}</Pager>
            </div>
          )}
        </Loaded>
      </Card>
    </Page>
  )
}
