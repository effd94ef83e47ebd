import { useSignal } from '@preact/signals'
import { changeAccess } from '../../api/auth'
import { prefixRange } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { keyBytes, keyToBase64 } from '../../lib/text'
import { Confirm } from '../../parts/Confirm'
import { Field } from '../../parts/Field'
import { Select } from '../../parts/Select'

export function GrantPermission({ role }: { role: string }) {
  const access = useSignal('read')
  const scope = useSignal('prefix')
  const typed = useSignal('')
  const key = scope.value === 'all' ? '' : typed.value
  const prefix = scope.value !== 'key'
  const perm = { permType: access.value.toUpperCase(), ...(prefix ? prefixRange(key) : { key: keyToBase64(key) }) }
  return (
    <Confirm
      title={t('Grant a permission to {role}', { role })}
      verb={t('Grant')}
      command={ctl('role grant-permission', [role, access.value, keyBytes(key)], { prefix })}
      action={() => changeAccess('role/grant', { name: role, perm })}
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
    </Confirm>
  )
}
