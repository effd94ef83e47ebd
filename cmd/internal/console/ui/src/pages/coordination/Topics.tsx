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
import { Messages } from './Messages'
import { TopicCard } from './TopicCard'

export function Topics() {
  const { topic } = route.value.params
  return topic ? <Messages key={topic} topic={typedKey(topic)} /> : <TopicList />
}

function TopicList() {
  const { prefix = '' } = route.value.params
  const cursor = useCursor<string>([prefix])
  const query = { prefix: keyBytes(prefix), from: fromBase64(cursor.at), limit: 20 }
  // The member adds up the messages' sizes for each request, so this page polls less often than the others.
  const topics = useLoad((signal) => inspect('topics', query, signal), [prefix, cursor.at], { every: 5000, keep: true })
  return (
    <Page
      title={t('Topics')}
      about={t('The messages that each topic retains, and how far each cursor is behind.')}
      command={ctl('topic list', prefix ? [keyBytes(prefix)] : [])}
    >
      <div class="row">
        <Search param="prefix" label={t('Prefix')} />
      </div>
      <Loaded from={topics}>
        {(page) => (
          <>
            <Gaps of={page} />
            {page.topics.length === 0 && (
              <div class="card">
                <NoEntries
                  filtered={Boolean(prefix || cursor.at)}
                  sees={readableShare(prefix)}
                  icon="topics"
                  example="muster ctl topic publish prices 42"
                >
                  {t('No topics.')}
                </NoEntries>
              </div>
            )}
            {page.topics.map((topic) => (
              <TopicCard key={topic.name} topic={topic} />
            ))}
            <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
          </>
        )}
      </Loaded>
    </Page>
  )
}
