import { useSignal } from '@preact/signals'
import { inspect } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { withZone } from '../../lib/localTime'
import { type Key, keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Field } from '../../parts/Field'
import { FolderDialog } from './FolderDialog'

export function UndoFolder({ folder, rev }: { folder: Key; rev: number }) {
  const to = useSignal(rev ? String(rev) : '')
  const { deleted_rev, by } =
    useLoad((signal) => inspect('deletion', { prefix: keyBytes(folder) }, signal), [folder], { still: true }).data ?? {}
  return (
    <FolderDialog kind="undo" folder={folder} getJob={async () => ({ kind: 'undo', folder, to: withZone(to.value.trim()) })}>
      <p>{t('Undo returns the keys in this folder to the values that they had earlier, and deletes the keys that were created since.')}</p>
      <Field label={t('Time or revision')} value={to} example="10m" />
      <p class="muted hint">{t('Write 10m for ten minutes ago, a local time such as 14:05 or 2026-03-01 14:05, or a revision number.')}</p>
      {deleted_rev && (
        <div class="row">
          <button type="button" onClick={() => (to.value = String(deleted_rev - 1))}>
            {by
              ? t('Just before the deletion at {time}', { time: time(by.time) })
              : t('Just before the deletion at revision {rev}', { rev: String(deleted_rev) })}
          </button>
        </div>
      )}
    </FolderDialog>
  )
}
