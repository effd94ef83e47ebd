import { type Signal, useSignal } from '@preact/signals'
import { holdFile, type Job } from '../../api/folder'
import { t } from '../../lib/i18n'
import type { Key } from '../../lib/text'
import { withCommands } from '../../parts/WithCommands'
import { FolderDialog } from './FolderDialog'

function Checkbox({ label, value }: { label: string; value: Signal<boolean> }) {
  return (
    <label class="check">
      <input type="checkbox" checked={value.value} onChange={(event) => (value.value = event.currentTarget.checked)} />
      {label}
    </label>
  )
}

export function ImportFolder({ folder }: { folder: Key }) {
  const file = useSignal<File>()
  const move = useSignal(false)
  const prune = useSignal(false)

  async function getJob(): Promise<Job> {
    if (!file.value) throw new Error(t('Choose a file first.'))
    return { kind: 'import', folder, file: await holdFile(file.value), move: move.value, prune: prune.value }
  }

  return (
    <FolderDialog kind="import" folder={folder} getJob={getJob}>
      <p>{withCommands(t('Import writes the keys of a file from Export, `muster ctl export` or `consul kv export`.'))}</p>
      <label class="field">
        {t('File')}
        <input type="file" onChange={(event) => (file.value = event.currentTarget.files?.[0])} />
      </label>
      <Checkbox label={t('Move the keys of the file into this folder, if they come from another')} value={move} />
      <Checkbox label={t('Delete the keys that are not in the file, within the folder that it covers')} value={prune} />
    </FolderDialog>
  )
}
