import { useSignal } from '@preact/signals'
import { changeAccess, newName } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'

/** Sets a user's password, or adds a user if none is given. */
export function EditUser({ user }: { user?: string }) {
  const name = useSignal(user ?? '')
  const password = useSignal('')
  const repeated = useSignal('')

  async function action() {
    if (password.value !== repeated.value) throw new Error(t('The two passwords differ.'))
    await changeAccess(user ? 'user/changepw' : 'user/add', { name: user ?? newName(name.value), password: password.value })
  }

  return (
    <Confirm
      title={user ? t('Set the password of {user}', { user }) : t('Add user')}
      verb={t('Save')}
      command={ctl(user ? 'user passwd' : 'user add', [user ?? name.value.trim()])}
      action={action}
    >
      {!user && <Field label={t('User name')} value={name} />}
      <Field label={t('Password')} value={password} type="password" autocomplete="new-password" />
      <Field label={t('Repeat the password')} value={repeated} type="password" autocomplete="new-password" />
    </Confirm>
  )
}
