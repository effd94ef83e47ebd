import { useSignal } from '@preact/signals'
import { pauseQueue, prefixOf, resumeQueue } from '../../api/coordination'
import { inspect, type Pause } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { type Key, keyBytes, visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'
import { Facts } from '../../parts/Facts'
import { Field } from '../../parts/Field'
import { Notice } from '../../parts/Notice'
import { Since } from '../../parts/Since'

function PauseFacts({ by, reason, since }: Pause) {
  return (
    <Facts
      of={[
        [t('Paused by'), visible(by)],
        [t('Since'), since && <Since key="since" when={since} />],
        [t('Reason'), visible(reason)],
      ]}
    />
  )
}

/** Says on a queue's card who paused the queue and why, if it is paused. */
export function PauseNotice({ pause }: { pause?: Pause }) {
  if (!pause) return null
  return (
    <div class="paused">
      <Notice tone="warn">
        <strong>{t('This queue is paused.')}</strong>
        <PauseFacts {...pause} />
      </Notice>
    </div>
  )
}

function PauseQueue({ queue }: { queue: Key }) {
  const reason = useSignal('')
  return (
    <Confirm
      title={t('Pause the queue {queue}', { queue })}
      verb={t('Pause queue')}
      command={ctl('queue pause', [keyBytes(queue)], { reason: reason.value })}
      action={() => pauseQueue(queue, reason.value)}
    >
      <p>{t('No item is claimed until you resume the queue. Running items finish, and producers can still add items.')}</p>
      <Field label={t('Reason')} value={reason} optional />
    </Confirm>
  )
}

function ResumeQueue({ queue, pause }: { queue: Key; pause: Pause }) {
  // Someone else may end or replace the pause while the dialog is open.
  const { data } = useLoad((signal) => inspect('items', { queue: keyBytes(queue), limit: 1 }, signal), [queue], { every: 2000 })
  const current = data ? data.paused : pause
  return (
    <Confirm
      title={t('Resume the queue {queue}', { queue })}
      verb={t('Resume queue')}
      command={ctl('queue resume', [keyBytes(queue)])}
      action={() => resumeQueue(queue)}
    >
      {current ? <PauseFacts {...current} /> : <Notice>{t('This queue is no longer paused.')}</Notice>}
      <p>{t('Consumers claim the ready items at once.')}</p>
    </Confirm>
  )
}

/** Offers to pause a queue, or to resume it if it is paused. */
export function PauseAction({ queue, pause }: { queue: Key; pause?: Pause }) {
  return (
    <Action
      writes={{ key: `${prefixOf(queue)}marks/paused`, reads: true }}
      opens={pause ? <ResumeQueue queue={queue} pause={pause} /> : <PauseQueue queue={queue} />}
    >
      {pause ? t('Resume queue') : t('Pause queue')}
    </Action>
  )
}
