import { addressOf } from '../../api/coordination'
import type { CursorFailure, Topic, TopicCursor } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { mayWrite } from '../../lib/permissions'
import { link } from '../../lib/route'
import { shorten } from '../../lib/shorten'
import { keyFromBase64, visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { CopyCommand } from '../../parts/CopyCommand'
import { Facts } from '../../parts/Facts'
import { type Column, Table } from '../../parts/Table'
import { cursorTarget, MoveAction, SkipAction, skipCommand } from './CursorActions'

function LastFailure({ failure: { seq, error } }: { failure: CursorFailure }) {
  return (
    <>
      <Badge tone="warn">{t('Message {n}', { n: seq })}</Badge> <span title={visible(error)}>{shorten(error)}</span>
    </>
  )
}

function columnsFor({ name: topic, messages, last, cursors }: Topic): (Column<TopicCursor> | false)[] {
  const nameOf = ({ name }: TopicCursor) => ({ topic: addressOf(keyFromBase64(topic)), cursor: keyFromBase64(name) })
  const mayMove = (cursor: TopicCursor) => mayWrite(cursorTarget(nameOf(cursor)))

  function actions(cursor: TopicCursor) {
    const { seq, lag, failure } = cursor
    return (
      <>
        {failure && !mayMove(cursor) && <CopyCommand command={skipCommand(nameOf(cursor), failure.seq)} />}
        {lag > 0 && <SkipAction {...nameOf(cursor)} seq={failure?.seq ?? seq + 1} />}
        <MoveAction {...nameOf(cursor)} next={seq + 1} last={last} />
      </>
    )
  }

  return [
    { title: t('Cursor'), kind: 'mono', cell: ({ name }) => keyFromBase64(name) },
    cursors.some(({ failure }) => failure) && {
      title: t('Last failure'),
      cell: ({ failure }) => failure && <LastFailure failure={failure} />,
    },
    { title: t('Next message'), kind: 'number', cell: ({ seq }) => number(seq + 1) },
    {
      title: t('Lag'),
      kind: 'number',
      cell: ({ lag }) => (
        <>
          {lag > messages && <Badge tone="warn">{t('{n} trimmed', { n: number(lag - messages) })}</Badge>} {number(lag)}
        </>
      ),
    },
    cursors.some((cursor) => cursor.failure || mayMove(cursor)) && {
      title: t('Actions'),
      kind: 'actions',
      cell: actions,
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
