import { useSignal } from '@preact/signals'
import { type CursorName, prefixOf, seekCursor, skipMessage } from '../../api/coordination'
import { inspect } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { number } from '../../lib/format'
import { t } from '../../lib/i18n'
import type { Target } from '../../lib/permissions'
import { shortValue } from '../../lib/shorten'
import { fromBase64, keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'
import { Facts } from '../../parts/Facts'
import { Field } from '../../parts/Field'
import { Notice } from '../../parts/Notice'
import { Select } from '../../parts/Select'

/** Returns the key that a move of the cursor writes. */
export const cursorTarget = ({ topic, cursor }: CursorName): Target => ({ key: `${prefixOf(topic)}cursors/${cursor}`, reads: true })

/** Returns the command that moves a cursor past one message. */
export const skipCommand = ({ topic, cursor }: CursorName, seq: number) =>
  ctl('topic skip', [keyBytes(topic), keyBytes(cursor), String(seq)])

type SkipProps = CursorName & { seq: number }

function Skip({ seq, ...name }: SkipProps) {
  const { topic, cursor } = name
  const page = useLoad((signal) => inspect('messages', { topic: keyBytes(topic), from: seq, limit: 1 }, signal), [topic, seq], {
    still: true,
  })
  const message = page.data?.messages.find((found) => found.seq === seq)

  async function skip() {
    if (!(await skipMessage(name, seq))) throw new Error(t('Nothing was changed: the cursor is no longer at this message.'))
  }

  return (
    <Confirm
      title={t('Skip message {seq} for {cursor}', { seq, cursor })}
      verb={t('Skip message')}
      danger
      command={skipCommand(name, seq)}
      action={skip}
    >
      <div aria-busy={page.busy}>
        <Facts
          of={[
            [t('Topic'), <code key="topic">{topic}</code>],
            [t('Value'), message && <code key="value">{shortValue(fromBase64(message.value)) || t('(empty)')}</code>],
          ]}
        />
      </div>
      <p>{t('The subscribers of this cursor continue after this message. It stays in the topic for other cursors.')}</p>
    </Confirm>
  )
}

/** Offers to move a cursor past the message that blocks it. No other message is skipped, even if the cursor has moved meanwhile. */
export function SkipAction(props: SkipProps) {
  return (
    <Action writes={cursorTarget(props)} opens={<Skip {...props} />}>
      {t('Skip message')}
    </Action>
  )
}

type MoveProps = CursorName & { next: number; last: number }

function Move({ next, last, ...name }: MoveProps) {
  const { topic, cursor } = name
  const where = useSignal<'message' | 'end'>('message')
  const typed = useSignal('')
  const toEnd = where.value === 'end'
  const to = toEnd ? 'end' : /^[1-9]\d*$/.exec(typed.value.trim())?.[0]

  async function move() {
    if (!to) throw new Error(t('Enter a whole number of at least 1.'))
    await seekCursor(name, to)
  }

  return (
    <Confirm
      title={t('Move the cursor {cursor}', { cursor })}
      verb={t('Move cursor')}
      danger
      command={to && ctl('topic seek', [keyBytes(topic), keyBytes(cursor), to])}
      action={move}
    >
      <Facts
        of={[
          [t('Topic'), <code key="topic">{topic}</code>],
          [t('Next message'), number(next)],
          [t('Last number'), number(last)],
        ]}
      />
      <div class="fields">
        <Select
          label={t('Move to')}
          value={where}
          options={[
            ['message', t('A message')],
            ['end', t('The end')],
          ]}
        />
        {!toEnd && <Field label={t('Number of the next message')} value={typed} />}
      </div>
      <Notice tone="warn">
        {toEnd
          ? t('The subscribers of this cursor skip every message that is published before you confirm.')
          : t(
              'The subscribers of this cursor continue with this message, so they skip messages or get them again. If it was trimmed, they continue with the oldest one.',
            )}
      </Notice>
    </Confirm>
  )
}

/** Offers to move a cursor to any message, or to the end. */
export function MoveAction(props: MoveProps) {
  return (
    <Action writes={cursorTarget(props)} opens={<Move {...props} />}>
      {t('Move cursor')}
    </Action>
  )
}
