import type { Lock, Place } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { mayWrite } from '../../lib/permissions'
import { fromBase64, keyFromBase64 } from '../../lib/text'
import { Action } from '../../parts/Action'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { CopyCommand } from '../../parts/CopyCommand'
import { ExplainLink } from '../../parts/ExplainLink'
import type { Column } from '../../parts/Table'
import { candidateValue } from './candidateValue'
import { Places } from './Places'
import { Release } from './Release'

export function LockCard({ lock }: { lock: Lock }) {
  const name = keyFromBase64(lock.name)
  const kinds: Record<Lock['kind'], [string, Column<Place>?]> = {
    lock: [t('Lock')],
    election: [t('Election'), { title: t('Value'), kind: 'mono', cell: candidateValue }],
    rwlock: [t('Read-write lock'), { title: t('Access'), cell: ({ mode }) => (mode === 'read' ? t('Read') : t('Write')) }],
    semaphore: [t('Semaphore, permits: {n}', { n: lock.limit ?? 0 })],
  }
  const [kind, detail] = kinds[lock.kind]
  const election = lock.kind === 'election'
  const releasable = lock.holders.filter(({ key }) => mayWrite({ key: keyFromBase64(key) }))
  const release = (place: Place) =>
    releasable.includes(place) && (
      <Action kind="danger" opens={<Release name={name} holder={place} election={election} />}>
        {election ? t('End leadership') : t('Release lock')}
      </Action>
    )
  return (
    <Card
      title={
        <>
          <code>{name}</code>
          <Badge>{kind}</Badge>
        </>
      }
      actions={
        <>
          <ExplainLink kind="lock" name={name} />
          <CopyCommand command={ctl('explain lock', [fromBase64(lock.name)])} />
        </>
      }
    >
      <Places
        name={name}
        of={lock}
        total={lock.holder_count + lock.waiter_count}
        holderIs={election ? t('Leader') : t('Holder')}
        detail={detail}
        actions={releasable.length > 0 && { title: t('Actions'), kind: 'actions', cell: release }}
      />
    </Card>
  )
}
