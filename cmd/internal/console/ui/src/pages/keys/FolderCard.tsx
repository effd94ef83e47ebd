import { inspect } from '../../api/inspect'
import { number } from '../../lib/format'
import { t } from '../../lib/i18n'
import { mayRead } from '../../lib/permissions'
import { here, link } from '../../lib/route'
import { type Key, keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { Facts } from '../../parts/Facts'
import { Loaded } from '../../parts/Loaded'
import { DeleteFolder } from './DeleteFolder'
import { FolderTools } from './FolderTools'

export function FolderCard({ folder, rev }: { folder: Key; rev: number }) {
  const listing = useLoad((signal) => inspect('keys', { prefix: keyBytes(folder), rev, flat: true, limit: 1 }, signal), [folder, rev])
  const actions = (
    <>
      <a class="button" href={here({ prefix: folder })}>
        {t('Show only this folder')}
      </a>
      <a class="button" href={link('live', { prefix: folder })}>
        {t('Live changes')}
      </a>
      {/* Without its slash, deleting "test" would delete "test2" as well. */}
      {!rev && folder.endsWith('/') && (
        <Action writes={{ prefix: folder, reads: true }} kind="danger" opens={<DeleteFolder folder={folder} />}>
          {t('Delete folder')}
        </Action>
      )}
    </>
  )
  return (
    <Card title={<code>{folder}</code>} actions={actions}>
      <Loaded from={listing}>
        {({ count }) => (
          <div class="totals">
            <Facts of={[[mayRead(folder) ? t('Keys') : t('Keys that you may read'), number(count)]]} />
          </div>
        )}
      </Loaded>
      {folder.endsWith('/') && <FolderTools key={`${rev} ${folder}`} folder={folder} rev={rev} />}
    </Card>
  )
}
