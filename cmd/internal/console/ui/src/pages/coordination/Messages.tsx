import { inspect, type TopicMessage } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { number, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { type Key, keyBytes } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Empty } from '../../parts/Empty'
import { Facts } from '../../parts/Facts'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { type Column, Table } from '../../parts/Table'
import { detailsColumn, PayloadDetails, valueColumn } from './PayloadDetails'

const perPage = 20

function MessageDetails({ message }: { message: TopicMessage }) {
  return (
    <PayloadDetails title={t('Message {n}', { n: message.seq })} payload={message}>
      <Facts
        of={[
          [t('Published'), message.time && time(message.time)],
          [t('Revision'), message.rev],
          [t('Size'), size(message.size)],
        ]}
      />
    </PayloadDetails>
  )
}

const columns = (): Column<TopicMessage>[] => [
  { title: t('Number'), kind: 'number', cell: ({ seq }) => number(seq) },
  valueColumn(),
  { title: t('Size'), kind: 'number', cell: (message) => size(message.size) },
  { title: t('Published'), kind: 'number', cell: (message) => time(message.time) },
  detailsColumn((message) => <MessageDetails message={message} />),
]

/** The retained messages of one topic. */
export function Messages({ topic }: { topic: Key }) {
  const cursor = useCursor<number>([topic])
  const query = { topic: keyBytes(topic), from: cursor.at, limit: perPage }
  const messages = useLoad((signal) => inspect('messages', query, signal), [topic, cursor.at], { every: 2000, keep: true })
  return (
    <Page
      title={t('Messages')}
      about={t('The messages that the topic retains, newest first. Reading them here moves no cursor.')}
      command={ctl('topic subscribe', [keyBytes(topic)], { from: 'oldest' })}
      actions={
        <a class="button" href={link('topics')}>
          {t('All topics')}
        </a>
      }
    >
      <Card title={<code>{topic}</code>}>
        <Loaded from={messages}>
          {(page) => (
            <div class="payloads">
              <Gaps of={page} />
              <Table
                label={t('Messages')}
                rows={page.messages}
                id={({ seq }) => seq}
                columns={columns()}
                empty={<Empty icon="topics">{page.count > 0 ? t('No older messages.') : t('This topic retains no messages.')}</Empty>}
              />
              <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
            </div>
          )}
        </Loaded>
      </Card>
    </Page>
  )
}
