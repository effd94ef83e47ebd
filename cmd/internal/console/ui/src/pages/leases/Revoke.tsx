import { useState } from 'preact/hooks'
import { inspect, type Lease } from '../../api/inspect'
import { revokeLease } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { adjust } from '../../lib/route'
import { keyFromBase64 } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { Loaded } from '../../parts/Loaded'
import { ReservedWarning } from '../../parts/ReservedWarning'

export function Revoke({ lease: { id } }: { lease: Lease }) {
  // The list of leases has only the first keys of each.
  const read = async (signal?: AbortSignal) => (await inspect('leases', { id }, signal)).leases[0]
  const [changed, setChanged] = useState<Lease>()
  const first = useLoad(read, [id], { still: true })
  const shown = changed ?? first.data

  async function action() {
    if (!shown) throw new Error(t('The keys have not been counted yet.'))
    const now = await read()
    if (now.key_count !== shown.key_count || String(now.keys) !== String(shown.keys)) {
      setChanged(now)
      throw new Error(t('Nothing was revoked: the keys of the lease have changed. Check the new count.'))
    }
    await revokeLease(id)
    adjust({ lease: '' })
  }

  return (
    <Confirm title={t('Revoke lease {id}', { id })} verb={t('Revoke')} danger command={ctl('lease revoke', [id])} action={action}>
      <Loaded from={{ ...first, data: shown }}>
        {({ key_count }) => <strong>{t('Keys that will be deleted with it: {keys}', { keys: key_count })}</strong>}
      </Loaded>
      <p>{t('Its client loses its locks and registrations, and may not notice at once.')}</p>
      <ReservedWarning keys={(shown?.keys ?? []).map(keyFromBase64)} />
    </Confirm>
  )
}
