import { useSignal } from '@preact/signals'
import { drain, type Target } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'
import { Select } from '../../parts/Select'

export function Drain({ target }: { target: Target }) {
  const reason = useSignal('')
  const lasts = useSignal('1h')
  const state = useSignal('drain')
  const decision = { for: lasts.value, reason: reason.value }
  return (
    <Confirm
      title={t('Drain {name}', { name: target.name })}
      verb={t('Drain')}
      command={ctl(`${target.kind} drain`, [target.name], { ...decision, maintenance: state.value === 'maintenance' })}
      action={() => drain(target, { ...decision, state: state.value })}
    >
      <p>{t('It keeps running, but gets no traffic until the time is over or you resume it.')}</p>
      <Field label={t('Reason')} value={reason} optional />
      <div class="fields">
        <Field label={t('Duration, such as 30m or 2h')} value={lasts} />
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
