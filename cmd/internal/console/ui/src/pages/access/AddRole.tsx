import { useSignal } from '@preact/signals'
import { changeAccess, newName } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'

export function AddRole() {
  const name = useSignal('')
  return (
    <Confirm
      title={t('Add role')}
      verb={t('Save')}
      command={ctl('role add', [name.value.trim()])}
      action={() => changeAccess('role/add', { name: newName(name.value) })}
    >
      <Field label={t('Name')} value={name} />
    </Confirm>
  )
}
