import { inspect } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { readableShare } from '../../lib/permissions'
import { route } from '../../lib/route'
import { fromBase64, keyBytes, typedKey } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { DeadLetters } from './DeadLetters'
import { Items } from './Items'
import { QueueCard } from './QueueCard'

export function Queues() {
  const { queue, view } = route.value.params
  if (queue && view === 'dead') return <DeadLetters key={queue} queue={typedKey(queue)} />
  return queue ? (
    <Items key={queue} queue={typedKey(queue)} state={view === 'delayed' || view === 'claimed' ? view : 'ready'} />
  ) : (
    <QueueList />
  )
}

function QueueList() {
  const { prefix = '' } = route.value.params
  const cursor = useCursor<string>([prefix])
  const query = { prefix: keyBytes(prefix), from: fromBase64(cursor.at), limit: 20 }
  const queues = useLoad((signal) => inspect('queues', query, signal), [prefix, cursor.at], { every: 2000, keep: true })
  return (
    <Page
      title={t('Queues')}
      about={t('The items of each work queue, and the consumers that take them.')}
      command={ctl('queue list', prefix ? [keyBytes(prefix)] : [])}
    >
      <div class="row">
        <Search param="prefix" label={t('Prefix')} />
      </div>
      <Loaded from={queues}>
        {(page) => (
          <>
            <Gaps of={page} />
            {page.queues.length === 0 && (
              <div class="card">
                <NoEntries
                  filtered={Boolean(prefix || cursor.at)}
                  sees={readableShare(prefix)}
                  icon="queues"
                  example="muster ctl queue put mail hello"
                >
                  {t('No queues.')}
                </NoEntries>
              </div>
            )}
            {page.queues.map((queue) => (
              <QueueCard key={queue.name} queue={queue} />
            ))}
            <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
          </>
        )}
      </Loaded>
    </Page>
  )
}
