import { listKeys } from '../../api/inspect'
import { size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { readableShare } from '../../lib/permissions'
import { folderOf, type Key, keyBytes, keyFromBase64 } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Pager } from '../../parts/Pager'
import { pageSize } from '../../parts/Table'
import { FolderNode } from './FolderNode'
import { KeyNode } from './KeyNode'

type Props = { prefix: Key; rev: number; search?: string; flat?: boolean }

/** One level of the tree, or the flat list: a page at a time. */
export function KeyList({ prefix, rev, search = '', flat }: Props) {
  const cursor = useCursor<string>([prefix, search, flat])
  const query = { prefix: keyBytes(prefix), rev, search: keyBytes(search), flat, limit: pageSize }
  const page = useLoad(
    async (signal) => ({ ...(await listKeys('keys', query, cursor.at, signal)), folder: folderOf(prefix) }),
    [query, cursor.at],
    { keep: true },
  )
  const empty = (
    <NoEntries
      filtered={Boolean(prefix || search || cursor.at)}
      sees={readableShare(prefix)}
      icon="keys"
      example={rev ? undefined : 'muster ctl put greeting hello'}
    >
      {rev ? t('The store was empty at this revision.') : t('The store is empty.')}
    </NoEntries>
  )
  return (
    <Loaded from={page}>
      {({ entries, next, folder }) => (
        <>
          {entries.length === 0 && empty}
          <ul>
            {entries.map((entry) => {
              const name = keyFromBase64(entry.key)
              const label = name.slice(folder.length) || name
              if (!entry.folder) return <KeyNode key={`key ${name}`} name={name} label={label} note={size(entry.size)} />
              return <FolderNode key={`folder ${name}`} name={name} label={label} count={entry.count} rev={rev} />
            })}
          </ul>
          <Pager {...cursor.steps(next)} />
        </>
      )}
    </Loaded>
  )
}
