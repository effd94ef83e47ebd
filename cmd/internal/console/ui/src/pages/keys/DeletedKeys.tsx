import { listKeys } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { readableShare } from '../../lib/permissions'
import { type Key, keyBytes, keyFromBase64 } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Pager } from '../../parts/Pager'
import { pageSize } from '../../parts/Table'
import { DeletedFolders } from './DeletedFolders'
import { KeyNode } from './KeyNode'

export function DeletedKeys({ prefix, rev }: { prefix: Key; rev: number }) {
  const cursor = useCursor<string>([prefix])
  const page = useLoad(
    (signal) => listKeys('deleted', { prefix: keyBytes(prefix), rev, limit: pageSize }, cursor.at, signal),
    [prefix, rev, cursor.at],
    { keep: true },
  )
  return (
    <Loaded from={page}>
      {({ entries, next }) => (
        <>
          {entries.length === 0 && <NoEntries sees={readableShare(prefix)}>{t('The history has no deleted keys here.')}</NoEntries>}
          <ul>
            <DeletedFolders prefix={prefix} keys={entries.map(({ key }) => keyFromBase64(key))} />
            {entries.map(({ key, deleted_rev, by }) => (
              <KeyNode
                key={key}
                name={keyFromBase64(key)}
                label={keyFromBase64(key)}
                note={by ? time(by.time) : t('Revision {rev}', { rev: String(deleted_rev) })}
              />
            ))}
          </ul>
          <Pager {...cursor.steps(next)} />
        </>
      )}
    </Loaded>
  )
}
