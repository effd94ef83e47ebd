import { addressOf } from '../../api/coordination'
import type { Topic, TopicCursor } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { keyFromBase64 } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { Facts } from '../../parts/Facts'
import { type Column, Table } from '../../parts/Table'

function columnsFor({ messages }: Topic): Column<TopicCursor>[] {
  return [
    { title: t('Cursor'), kind: 'mono', cell: ({ name }) => keyFromBase64(name) },
    {
      title: t('Lag'),
      kind: 'number',
      cell: ({ lag }) => (
        <>
          {lag > messages && <Badge tone="warn">{t('{n} trimmed', { n: number(lag - messages) })}</Badge>} {number(lag)}
        </>
      ),
    },
  ]
}

export function TopicCard({ topic }: { topic: Topic }) {
  const name = keyFromBase64(topic.name)
  const actions = (
    <>
      <a class="button" href={link('topics', { topic: addressOf(name) })}>
        {t('View messages')}
      </a>
      <a class="button" href={link('keys', { prefix: `${name}/`, view: 'flat' })}>
        {t('Keys')}
      </a>
    </>
  )
  return (
    <Card title={<code>{name}</code>} actions={actions}>
      <div class="totals">
        <Facts
          of={[
            [t('Messages'), number(topic.messages)],
            [t('Size'), size(topic.bytes)],
            [t('Last number'), number(topic.last)],
            [t('Cursors'), number(topic.cursor_count)],
          ]}
        />
      </div>
      <Table label={t('Cursors of {name}', { name })} rows={topic.cursors} id={(cursor) => cursor.name} columns={columnsFor(topic)} />
    </Card>
  )
}
