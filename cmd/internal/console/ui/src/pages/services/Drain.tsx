import { useSignal } from '@preact/signals'
import { drain, type Target } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { say, t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'
import { Notice } from '../../parts/Notice'
import { Select } from '../../parts/Select'
import { lastServing } from './lastServing'
import { readOverride, ReplacedOverride } from './ReplacedOverride'

export function Drain({ target }: { target: Target }) {
  const reason = useSignal('')
  const lasts = useSignal('1h')
  const state = useSignal('drain')
  const decision = { for: lasts.value.trim(), reason: reason.value }
  const last = useLoad((signal) => lastServing(target, signal), [target.path], { every: 2000 })
  const current = useLoad((signal) => readOverride(target, signal), [target.path], { every: 2000 })
  const busy = last.busy || current.busy
  const { stranded = [], onlyCritical = [] } = last.data ?? {}
  const unchecked = last.error?.message ?? last.data?.gaps.map((gap) => say(gap)).join(' ')

  async function confirm() {
    if (busy) throw new Error(t('The console is still checking for other instances. Try again in a moment.'))
    await drain(target, { ...decision, state: state.value }).catch((error: Error) => {
      // The member's advice on the field "for" is meant for programs.
      throw error.message.startsWith('for: ') ? new Error(t('Enter a duration from 1s to 366d, such as 30m, 2h or 7d.')) : error
    })
  }

  return (
    <Confirm
      title={t('Drain {name}', { name: target.name })}
      verb={t('Drain')}
      command={ctl(`${target.kind} drain`, [target.name], { ...decision, maintenance: state.value === 'maintenance' })}
      danger={stranded.length > 0 || onlyCritical.length > 0 || Boolean(current.data)}
      action={confirm}
    >
      <div class="stack" aria-busy={busy}>
        <p>{t('It keeps running, but gets no traffic until the time is over or you resume it.')}</p>
        {stranded.length > 0 && (
          <div role="status" data-warning="last-instance">
            <Notice tone="warn">
              {target.kind === 'service'
                ? t('This is the last serving instance of {service}. After the drain, the service has no healthy instance.', {
                    service: stranded[0],
                  })
                : t('This host runs the last serving instances of these services, which the drain takes out of traffic: {services}', {
                    services: stranded.join(', '),
                  })}
            </Notice>
          </div>
        )}
        {onlyCritical.length > 0 && (
          <div role="status" data-warning="last-instance">
            <Notice tone="warn">
              {target.kind === 'service'
                ? t('This is the last healthy instance of {service}. After the drain, only critical instances get traffic.', {
                    service: onlyCritical[0],
                  })
                : t(
                    'This host runs the last healthy instances of these services. After the drain, only their critical instances get traffic: {services}',
                    { services: onlyCritical.join(', ') },
                  )}
            </Notice>
          </div>
        )}
        <ReplacedOverride from={current}>
          {t('This drain replaces a weight or your own drain. The drains of others hold. The current setting is:')}
        </ReplacedOverride>
        {unchecked && (
          <Notice tone="warn">{t('The console could not check for other serving instances: {error}', { error: unchecked })}</Notice>
        )}
      </div>
      <Field label={t('Reason')} value={reason} optional />
      <div class="fields">
        <Field label={t('Duration, such as 30m, 2h or 1d')} value={lasts} />
        <Select
          label={t('Status')}
          value={state}
          options={[
            ['drain', t('Draining')],
            ['maintenance', t('Maintenance')],
          ]}
        />
      </div>
    </Confirm>
  )
}
