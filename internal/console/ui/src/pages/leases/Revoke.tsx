import type { Lease } from '../../api/inspect'
import { revokeLease } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { adjust } from '../../lib/route'
import { Confirm } from '../../parts/Confirm'

export function Revoke({ lease: { id, key_count } }: { lease: Lease }) {
  async function action() {
    await revokeLease(id)
    adjust({ lease: '' })
  }

  return (
    <Confirm title={t('Revoke lease {id}', { id })} verb={t('Revoke')} danger command={ctl('lease revoke', [id])} action={action}>
      <strong>{t('Keys that will be deleted with it: {keys}', { keys: key_count })}</strong>
      <p>{t('Its client loses its locks and registrations, and may not notice at once.')}</p>
    </Confirm>
  )
}
