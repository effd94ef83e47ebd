import { forgetHost, forgetHostTargets } from '../../api/records'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { go, link, route } from '../../lib/route'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'

export function ForgetHostAction({ name, children = t('Forget host') }: { name: string; children?: string }) {
  async function forget() {
    await forgetHost(name)
    if (route.value.params.host === name) go(link('hosts'))
  }

  const dialog = (
    <Confirm title={t('Forget {name}', { name })} verb={t('Forget')} danger command={ctl('node forget', [name])} action={forget}>
      <p>{t('The host will no longer be listed or reported as lost. It appears again if its agent returns.')}</p>
    </Confirm>
  )
  return (
    <Action opens={dialog} writes={forgetHostTargets(name)}>
      {children}
    </Action>
  )
}
