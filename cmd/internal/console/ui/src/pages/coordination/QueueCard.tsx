import { addressOf } from '../../api/coordination'
import type { Queue } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { duration, number } from '../../lib/format'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { keyBytes, keyFromBase64, visible } from '../../lib/text'
import { Card } from '../../parts/Card'
import { CopyCommand } from '../../parts/CopyCommand'
import { Facts } from '../../parts/Facts'
import { PauseAction, PauseNotice } from './Pause'
import { Places } from './Places'

export function QueueCard({ queue }: { queue: Queue }) {
  const name = keyFromBase64(queue.name)
  const address = addressOf(name)
  const actions = (
    <>
      <a class="button" href={link('queues', { queue: address, view: queue.ready === 0 && queue.delayed > 0 ? 'delayed' : 'ready' })}>
        {t('View items')}
      </a>
      {queue.dead > 0 && (
        <a class="button" href={link('queues', { queue: address, view: 'dead' })}>
          {t('View dead letters')}
        </a>
      )}
      <a class="button" href={link('keys', { prefix: `${name}/`, view: 'flat' })}>
        {t('Keys')}
      </a>
      <PauseAction queue={address} pause={queue.paused} />
      <CopyCommand command={ctl('queue stats', [keyBytes(address)])} />
    </>
  )
  return (
    <Card title={<code>{name}</code>} actions={actions}>
      <PauseNotice pause={queue.paused} />
      <div class="totals">
        <Facts
          of={[
            [t('Ready'), number(queue.ready)],
            [t('Claimed'), number(queue.claimed)],
            [t('Delayed'), number(queue.delayed)],
            [t('Dead letters'), number(queue.dead)],
            [t('Consumers'), number(queue.consumers)],
            [t('Waiting'), number(queue.waiting)],
            [t('Longest wait'), queue.ready > 0 && queue.waiting_seconds !== undefined && duration(queue.waiting_seconds)],
          ]}
        />
      </div>
      <Places
        name={name}
        of={queue}
        total={queue.claimed + queue.waiting}
        holderIs={t('Holder')}
        detail={{ title: t('Item'), kind: 'mono', cell: ({ item }) => visible(item) }}
      />
    </Card>
  )
}
