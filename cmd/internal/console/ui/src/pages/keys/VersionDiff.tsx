import { read } from '../../api/kv'
import { t } from '../../lib/i18n'
import { closeDialog } from '../../lib/overlays'
import type { Key } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Dialog } from '../../parts/Dialog'
import { Loaded } from '../../parts/Loaded'
import { Diff } from './Diff'

export function VersionDiff({ name, rev }: { name: Key; rev: number }) {
  const both = useLoad((signal) => Promise.all([read(name, rev - 1, signal), read(name, rev, signal)]), [], { still: true })
  return (
    <Dialog title={t('What revision {rev} changed', { rev: String(rev) })} kind="wide">
      <div class="stack">
        <Loaded from={both}>{([before, after]) => <Diff before={before?.value} after={after?.value} />}</Loaded>
        <div class="buttons">
          <button onClick={closeDialog}>{t('Close')}</button>
        </div>
      </div>
    </Dialog>
  )
}
