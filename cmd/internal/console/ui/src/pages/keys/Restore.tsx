import { useRef } from 'preact/hooks'
import { type Entry, read } from '../../api/kv'
import { t } from '../../lib/i18n'
import { closeDialog, isWriting } from '../../lib/overlays'
import type { Key } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Dialog } from '../../parts/Dialog'
import { Loaded } from '../../parts/Loaded'
import { Review } from './Review'

/** Saves an earlier value as a new version. Both sides are read once: the review must not change while the user reads it. */
export function Restore({ name, rev }: { name: Key; rev: number }) {
  const first = useRef<(Entry | null)[]>(null)
  const both = useLoad(async (signal) => (first.current ??= await Promise.all([read(name, rev, signal), read(name, 0, signal)])), [])
  return (
    <Dialog title={t('Restore revision {rev}', { rev: String(rev) })} kind="wide" mayClose={() => !isWriting()}>
      <Loaded from={both}>{([old, now]) => old && <Review name={name} value={old.value} seen={now} onBack={closeDialog} />}</Loaded>
    </Dialog>
  )
}
