import { forgetHost, forgetHostTargets, listVanishedWith } from '../../api/records'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { go, link, route } from '../../lib/route'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Confirm } from '../../parts/Confirm'
import { Notice } from '../../parts/Notice'

function ForgetHost({ name }: { name: string }) {
  const { data: services = [], error, busy } = useLoad((signal) => listVanishedWith(name, signal), [name], { every: 2000 })

  async function forget() {
    await forgetHost(name)
    if (route.value.params.host === name) go(link('hosts'))
  }

  return (
    <Confirm title={t('Forget {name}', { name })} verb={t('Forget')} danger command={ctl('node forget', [name])} action={forget}>
      <div class="stack" aria-busy={busy}>
        <p>{t('The host will no longer be listed or reported as lost. It appears again if its agent returns.')}</p>
        <p>{t('Services that vanished with the host are forgotten too, and are no longer reported as problems.')}</p>
        {services.length > 0 && (
          <div role="status" data-warning="forgets-services">
            <Notice tone="warn">{t('These vanished services will be forgotten: {services}', { services: services.join(', ') })}</Notice>
          </div>
        )}
        {error && <Notice tone="warn">{t('The console could not list the vanished services: {error}', { error: error.message })}</Notice>}
      </div>
    </Confirm>
  )
}

export function ForgetHostAction({ name, children = t('Forget host') }: { name: string; children?: string }) {
  return (
    <Action opens={<ForgetHost name={name} />} writes={forgetHostTargets(name)}>
      {children}
    </Action>
  )
}
