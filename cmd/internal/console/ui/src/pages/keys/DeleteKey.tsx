import { type Entry, remove } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { type Key, keyBytes } from '../../lib/text'
import { Confirm } from '../../parts/Confirm'
import { ReservedWarning } from '../../parts/ReservedWarning'

export function DeleteKey({ name, seen }: { name: Key; seen: Entry }) {
  async function action() {
    const conflict = await remove(name, seen)
    if (conflict) throw new Error(t('Nothing was deleted: the key has changed. Cancel and look at it again.'))
  }

  return (
    <Confirm title={t('Delete key')} verb={t('Delete')} danger command={ctl('del', [keyBytes(name)])} action={action}>
      <pre class="code">{name}</pre>
      <ReservedWarning keys={[name]} />
      <p>{t('A deleted key can be restored until the history is compacted.')}</p>
    </Confirm>
  )
}
