import { count, removeFolder } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { type Key, keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { Loaded } from '../../parts/Loaded'
import { ReservedWarning } from '../../parts/ReservedWarning'

export function DeleteFolder({ folder }: { folder: Key }) {
  const counted = useLoad((signal) => count(folder, signal), [folder], { still: true })

  async function action() {
    if (!counted.data) throw new Error(t('The keys have not been counted yet.'))
    if (!(await removeFolder(folder, counted.data.rev)))
      throw new Error(t('Nothing was deleted: the folder has changed. Check the new count.'))
  }

  return (
    <Confirm
      title={t('Delete folder')}
      verb={t('Delete')}
      danger
      command={ctl('del', [keyBytes(folder)], { prefix: true })}
      action={action}
    >
      <pre class="code">{folder}</pre>
      <Loaded from={counted}>{({ keys }) => <strong>{t('Keys with this prefix that will be deleted: {keys}', { keys })}</strong>}</Loaded>
      <ReservedWarning prefix={folder} />
      <p>{t('A deleted key can be restored until the history is compacted.')}</p>
    </Confirm>
  )
}
