import { useSignal } from '@preact/signals'
import { changeAccess } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Confirm } from '../../parts/Confirm'
import { Select } from '../../parts/Select'

export function GrantRole({ user, roles }: { user: string; roles: string[] }) {
  // The root role can be granted without having been added.
  const choices = [...roles.filter((role) => role !== 'root'), 'root']
  const role = useSignal(choices[0])
  return (
    <Confirm
      title={t('Grant a role to {user}', { user })}
      verb={t('Grant')}
      command={ctl('user grant-role', [user, role.value])}
      action={() => changeAccess('user/grant', { user, role: role.value })}
    >
      <Select label={t('Role')} value={role} options={choices.map((name) => [name, visible(name)])} />
    </Confirm>
  )
}
