import { useSignal } from '@preact/signals'
import { inspect } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { type Key, keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Field } from '../../parts/Field'
import { FolderDialog } from './FolderDialog'

const localTime = /^(?:(\d{4})-(\d\d)-(\d\d))?(?:(?:^|[ T])(\d\d?):(\d\d)(?::(\d\d))?)?$/

/** Adds the browser's time zone to a date or a time of day. The member interprets or refuses any other text. */
function withZone(text: string) {
  const match = text && localTime.exec(text)
  if (!match) return text
  const now = new Date()
  const [year = now.getFullYear(), month = now.getMonth() + 1, day = now.getDate(), hour = 0, minute = 0, second = 0] = match
    .slice(1)
    .map((digits) => (digits ? Number(digits) : undefined))
  const date = new Date(year, month - 1, day, hour, minute, second)
  // Date turns 25:00 or February 30 into a valid time.
  if (date.getMonth() !== month - 1 || date.getDate() !== day || minute > 59 || second > 59) return text
  if (!match[1] && date > now) date.setDate(day - 1)
  return date.toISOString()
}

/** Returns the latest deletion among the folder's first deleted keys. */
async function findDeletion(folder: Key, signal: AbortSignal) {
  const { entries, oldest_rev } = await inspect('deleted', { prefix: keyBytes(folder), limit: 1000 }, signal)
  return entries.filter(({ deleted_rev }) => deleted_rev > oldest_rev).toSorted((a, b) => b.deleted_rev - a.deleted_rev)[0]
}

export function UndoFolder({ folder, rev }: { folder: Key; rev: number }) {
  const to = useSignal(rev ? String(rev) : '')
  const deletion = useLoad((signal) => findDeletion(folder, signal), [folder], { still: true }).data
  return (
    <FolderDialog kind="undo" folder={folder} getJob={async () => ({ kind: 'undo', folder, to: withZone(to.value.trim()) })}>
      <p>{t('Undo returns the keys in this folder to the values that they had earlier, and deletes the keys that were created since.')}</p>
      <Field label={t('Time or revision')} value={to} example="10m" />
      <p class="muted hint">{t('Write 10m for ten minutes ago, a local time such as 14:05 or 2026-03-01 14:05, or a revision number.')}</p>
      {deletion && (
        <div class="row">
          <button type="button" onClick={() => (to.value = String(deletion.deleted_rev - 1))}>
            {deletion.by
              ? t('Just before the deletion at {time}', { time: time(deletion.by.time) })
              : t('Just before the deletion at revision {rev}', { rev: String(deletion.deleted_rev) })}
          </button>
        </div>
      )}
    </FolderDialog>
  )
}
