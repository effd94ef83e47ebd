import { inspect, type Lease } from '../../api/inspect'
import { revokeLease } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { adjust } from '../../lib/route'
import { keyFromBase64 } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { ReservedWarning } from '../../parts/ReservedWarning'

export function Revoke({ lease: { id, keys, key_count } }: { lease: Lease }) {
  // The list of leases has only the first keys of each.
  const all = useLoad(async (signal) => (keys.length < key_count ? (await inspect('leases', { id }, signal)).leases[0].keys : keys), [id], {
    still: true,
  })

  async function action() {
    await revokeLease(id)
    adjust({ lease: '' })
  }

  return (
    <Confirm title={t('Revoke lease {id}', { id })} verb={t('Revoke')} danger command={ctl('lease revoke', [id])} action={action}>
      <strong>{t('Keys that will be deleted with it: {keys}', { keys: key_count })}</strong>
      <p>{t('Its client loses its locks and registrations, and may not notice at once.')}</p>
      <ReservedWarning keys={(all.data ?? keys).map(keyFromBase64)} />
    </Confirm>
  )
}
