import { countDeadLetters, retryDeadLetter, retryDeadLetters } from '../../api/coordination'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { type Key, keyBytes, visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'

export function RetryOne({ queue, id }: { queue: Key; id: string }) {
  async function action() {
    if (!(await retryDeadLetter(queue, id))) throw new Error(t('Nothing was retried: this item is no longer a dead letter.'))
  }

  return (
    <Confirm
      title={t('Retry a dead letter of {queue}', { queue })}
      verb={t('Retry')}
      command={ctl('queue replay', [keyBytes(queue), id])}
      action={action}
    >
      <pre class="code">{visible(id)}</pre>
      <p>{t('A retried item returns to the queue, and its attempts are counted from zero. Fix the cause first, or it will fail again.')}</p>
    </Confirm>
  )
}

export function RetryAll({ queue, count }: { queue: Key; count: number }) {
  const { data: current = count } = useLoad((signal) => countDeadLetters(queue, signal), [queue], { every: 1000 })
  return (
    <Confirm
      title={t('Retry all dead letters of {queue}', { queue })}
      verb={t('Retry all')}
      command={ctl('queue replay', [keyBytes(queue)])}
      action={() => retryDeadLetters(queue)}
    >
      <strong>{t('Dead letters that will be retried: {n}', { n: current })}</strong>
      <p>{t('Items that become dead letters before you confirm are retried too.')}</p>
      <p>{t('A retried item returns to the queue, and its attempts are counted from zero. Fix the cause first, or it will fail again.')}</p>
    </Confirm>
  )
}
