import { inspect } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { readableShare } from '../../lib/permissions'
import { route } from '../../lib/route'
import { fromBase64, keyBytes } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Gaps } from '../../parts/Gaps'
import type { IconName } from '../../parts/Icon'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Pager } from '../../parts/Pager'
import { Search } from '../../parts/Search'
import { LockCard } from './LockCard'

type Props = { elections: 'only' | 'none'; icon: IconName; example: string; empty: string }

export function LockList({ elections, icon, example, empty }: Props) {
  const { prefix = '' } = route.value.params
  const cursor = useCursor<string>([prefix])
  const query = { elections, prefix: keyBytes(prefix), from: fromBase64(cursor.at), limit: 20 }
  const locks = useLoad((signal) => inspect('locks', query, signal), [prefix, cursor.at], { every: 2000, keep: true })
  return (
    <>
      <div class="row">
        <Search param="prefix" label={t('Prefix')} />
      </div>
      <Loaded from={locks}>
        {(page) => (
          <>
            <Gaps of={page} />
            {page.locks.length === 0 && (
              <div class="card">
                <NoEntries filtered={Boolean(prefix || cursor.at)} sees={readableShare(prefix)} icon={icon} example={example}>
                  {empty}
                </NoEntries>
              </div>
            )}
            {page.locks.map((lock) => (
              <LockCard key={lock.name} lock={lock} />
            ))}
            <Pager {...cursor.steps(page.next)}>{t('{n} in all', { n: page.count })}</Pager>
          </>
        )}
      </Loaded>
    </>
  )
}
