import { useSignal } from '@preact/signals'
import { changeAccess, type Permission, permissionsOf } from '../../api/auth'
import { prefixRange } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { keyBytes, keyToBase64 } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'
import { Notice } from '../../parts/Notice'
import { Select } from '../../parts/Select'

export function GrantPermission({ role }: { role: string }) {
  const access = useSignal('read')
  const scope = useSignal('prefix')
  const typed = useSignal('')
  const key = scope.value === 'all' ? '' : typed.value
  const prefix = scope.value !== 'key'
  const range: Permission = prefix ? prefixRange(key) : { key: keyToBase64(key) }
  const held = useLoad((signal) => permissionsOf(role, signal), [role])

  /** A grant replaces the role's permission on the same keys, so it must include that one. */
  function including(permissions: Permission[] = []) {
    const same = permissions.find((other) => other.key === range.key && other.range_end === range.range_end)
    return same && (same.permType ?? 'READ') !== access.value.toUpperCase() ? 'readwrite' : access.value
  }

  async function action() {
    const permType = including(await permissionsOf(role)).toUpperCase()
    await changeAccess('role/grant', { name: role, perm: { ...range, permType } })
  }

  return (
    <Confirm
      title={t('Grant a permission to {role}', { role })}
      verb={t('Grant')}
      command={ctl('role grant-permission', [role, including(held.data), keyBytes(key)], { prefix })}
      action={action}
    >
      <Select
        label={t('Access')}
        value={access}
        options={[
          ['read', t('Read')],
          ['write', t('Write')],
          ['readwrite', t('Read and write')],
        ]}
      />
      <Select
        label={t('Scope')}
        value={scope}
        options={[
          ['prefix', t('All keys with a prefix')],
          ['key', t('One key')],
          ['all', t('All keys')],
        ]}
      />
      {scope.value !== 'all' && <Field label={prefix ? t('Prefix') : t('Key')} value={typed} example="/app/" />}
      {including(held.data) !== access.value && (
        <Notice>{t('The role keeps the permission that it has on these keys, so it may read and write them.')}</Notice>
      )}
    </Confirm>
  )
}
