import { useState } from 'preact/hooks'
import { limitedLogin } from '../../api/connection'
import { exportFolder } from '../../api/folder'
import { download } from '../../lib/download'
import { t } from '../../lib/i18n'
import { mayRead } from '../../lib/permissions'
import type { Key } from '../../lib/text'
import { useSubmit } from '../../lib/useSubmit'
import { Action } from '../../parts/Action'
import { Failure } from '../../parts/Failure'
import { Notice } from '../../parts/Notice'
import { ImportFolder } from './ImportFolder'
import { UndoFolder } from './UndoFolder'

type Exported = { name: string; keys: number; skipped: number; flagsHidden: boolean }

const fileStem = (folder: Key) => (folder.match(/[\p{L}\p{N}_]+/gu)?.join('-') ?? 'keys').slice(0, 60)

function ExportNotice({ name, keys, skipped, flagsHidden }: Exported) {
  return (
    <Notice tone={skipped || flagsHidden ? 'warn' : 'good'}>
      <p>{t('Keys exported to {name}: {keys}', { name, keys })}</p>
      {skipped > 0 && <p>{t('Keys left out because they are leased or belong to Muster: {skipped}', { skipped })}</p>}
      {flagsHidden && <p>{t('You may not read Consul flags, so any flags of these keys are not preserved.')}</p>}
    </Notice>
  )
}

/** The buttons that undo, export and import a folder. A nonzero rev is the past revision that the page shows. */
export function FolderTools({ folder, rev }: { folder: Key; rev: number }) {
  const [exported, setExported] = useState<Exported>()
  const { submit, busy, error } = useSubmit(async () => {
    setExported(undefined)
    const name = `${fileStem(folder)}${rev ? `-${rev}` : ''}.keys`
    const { file, ...summary } = await exportFolder(folder, rev)
    download(name, file)
    setExported({ name, ...summary })
  })
  // Undo and import also read the folder.
  if (!mayRead(folder) || limitedLogin.value) return null
  const writes = { prefix: folder, reads: true }
  return (
    <div class="folder-tools">
      <div class="row">
        <Action writes={writes} opens={<UndoFolder folder={folder} rev={rev} />}>
          {t('Undo changes')}
        </Action>
        <button aria-disabled={busy} onClick={submit}>
          {t('Export')}
        </button>
        {!rev && (
          <Action writes={writes} opens={<ImportFolder folder={folder} />}>
            {t('Import')}
          </Action>
        )}
      </div>
      <div role="status">{exported && <ExportNotice {...exported} />}</div>
      <Failure error={error} />
    </div>
  )
}
