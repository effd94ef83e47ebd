import { resume, type Target } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Confirm } from '../../parts/Confirm'

export function Resume({ target }: { target: Target }) {
  return (
    <Confirm
      title={t('Resume {name}', { name: target.name })}
      verb={t('Resume')}
      command={ctl(`${target.kind} resume`, [target.name])}
      action={() => resume(target)}
    >
      <p>{t('This ends the drain, maintenance or weight that was set for it. A host and its instances are resumed separately.')}</p>
    </Confirm>
  )
}
