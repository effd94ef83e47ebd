import { forgetService, vanishedKey } from '../../api/records'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'

export function ForgetServiceAction({ name }: { name: string }) {
  const dialog = (
    <Confirm
      title={t('Forget {name}', { name })}
      verb={t('Forget')}
      danger
      command={ctl('service forget', [name])}
      action={() => forgetService(name)}
    >
      <p>{t('The service will no longer be reported as vanished. It appears again when an instance registers.')}</p>
    </Confirm>
  )
  return (
    <Action opens={dialog} writes={{ key: vanishedKey(name) }}>
      {t('Forget service')}
    </Action>
  )
}
