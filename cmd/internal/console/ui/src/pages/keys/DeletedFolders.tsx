import { t } from '../../lib/i18n'
import { here, route } from '../../lib/route'
import type { Key } from '../../lib/text'
import { Icon } from '../../parts/Icon'

const mostFolders = 8

/** Returns the folders below the prefix that contain the keys. If there are too many, it keeps the outermost ones. */
function foldersOf(keys: Key[], prefix: Key) {
  const folders = new Set<Key>()
  let ends = keys.map((key) => ({ key, end: Math.max(prefix.length, 1) }))
  while (ends.length > 0 && folders.size < mostFolders) {
    ends = ends.map(({ key, end }) => ({ key, end: key.indexOf('/', end) + 1 })).filter(({ end }) => end > 0)
    for (const { key, end } of ends) folders.add(key.slice(0, end))
  }
  return [...folders].slice(0, mostFolders).toSorted()
}

/** Links to the folders of deleted keys. The tree omits a folder whose keys are all deleted, so its undo would be out of reach. */
export function DeletedFolders({ prefix, keys }: { prefix: Key; keys: Key[] }) {
  const { params } = route.value
  return (
    <>
      {foldersOf(keys, prefix).map((folder) => (
        <li key={folder}>
          <a class="node" href={here({ folder, key: '' })} aria-current={!params.key && params.folder === folder}>
            <Icon name="folder" />
            <span class="mono">{folder}</span>
            <small>{t('Folder')}</small>
          </a>
        </li>
      ))}
    </>
  )
}
