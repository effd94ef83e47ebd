import { type DeadLetter, readDeadLetters } from '../../api/coordination'
import { ctl } from '../../lib/ctl'
import { number, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { openDialog } from '../../lib/overlays'
import { link } from '../../lib/route'
import { shorten, shortValue } from '../../lib/shorten'
import { type Key, keyBytes } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { Empty } from '../../parts/Empty'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { Pager } from '../../parts/Pager'
import { type Column, Table } from '../../parts/Table'
import { DeadLetterDetails } from './DeadLetterDetails'
import { CancelAction } from './ItemActions'
import { RetryAll, RetryOne } from './Retry'

const perPage = 20

function columnsFor(queue: Key): Column<DeadLetter>[] {
  return [
    { title: t('Reason'), cell: ({ reason }) => shorten(reason) || '–' },
    { title: t('Value'), kind: 'mono', cell: ({ value }) => shortValue(value) },
    { title: t('Size'), kind: 'number', cell: (letter) => size(letter.size) },
    { title: t('Attempts'), kind: 'number', cell: ({ attempts }) => number(attempts) },
    { title: t('Added'), kind: 'number', cell: ({ put }) => time(put) },
    {
      title: t('Actions'),
      kind: 'actions',
      cell: (letter) => (
        <>
          <button aria-haspopup="dialog" onClick={() => openDialog(<DeadLetterDetails queue={queue} letter={letter} />)}>
            {t('Details')}
          </button>
          <Action writes={{ prefix: `${queue}/` }} opens={<RetryOne queue={queue} id={letter.id} />}>
            {t('Retry')}
          </Action>
          <CancelAction queue={queue} id={letter.id} value={letter.value} />
        </>
      ),
    },
  ]
}

/** The items of one queue that have failed too often. */
export function DeadLetters({ queue }: { queue: Key }) {
  const cursor = useCursor<string>([queue])
  const page = useLoad((signal) => readDeadLetters(queue, { after: cursor.at, limit: perPage }, signal), [queue, cursor.at], {
    every: 2000,
    keep: true,
  })
  const total = page.data?.count ?? 0
  const retryAll = total > 0 && (
    <Action writes={{ prefix: `${queue}/` }} opens={<RetryAll queue={queue} count={total} />}>
      {t('Retry all')}
    </Action>
  )
  return (
    <Page
      title={t('Dead letters')}
      about={t('Items that failed too often. No consumer gets them until you retry them.')}
      command={ctl('queue dead', [keyBytes(queue)])}
      actions={
        <a class="button" href={link('queues')}>
          {t('All queues')}
        </a>
      }
    >
      <Card title={<code>{queue}</code>} actions={retryAll}>
        <Loaded from={page}>
          {({ letters, next, count }) => (
            <div class="payloads">
              <Table
                label={t('Dead letters')}
                rows={letters}
                id={({ id }) => id}
                columns={columnsFor(queue)}
                empty={<Empty icon="queues">{count > 0 ? t('No more dead letters.') : t('This queue has no dead letters.')}</Empty>}
              />
              <Pager {...cursor.steps(next)}>{t('{n} in all', { n: count })}</Pager>
            </div>
          )}
        </Loaded>
      </Card>
    </Page>
  )
}
