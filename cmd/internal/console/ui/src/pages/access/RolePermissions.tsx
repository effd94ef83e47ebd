import { changeAccess, type Permission, permissionsOf } from '../../api/auth'
import { prefixRange, unbounded } from '../../api/kv'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { fromBase64, keyFromBase64 } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { Grant } from './Grant'

function keysOf({ key, range_end }: Permission) {
  const start = keyFromBase64(key)
  if (!range_end) return start
  if (range_end === unbounded) return key === unbounded ? t('All keys') : t('from {start} on', { start })
  if (range_end === prefixRange(start).range_end) return t('prefix {start}', { start })
  return t('from {start} to before {end}', { start, end: keyFromBase64(range_end) })
}

const isAuditing = ({ permType = 'READ', key, range_end }: Permission) =>
  permType === 'READ' && !range_end && keyFromBase64(key) === '_muster/auditor/v1'

export function RolePermissions({ role, editable }: { role: string; editable: boolean }) {
  const permissions = useLoad((signal) => permissionsOf(role, signal), [role])

  function grant(permission: Permission) {
    const { permType = 'READ', key, range_end } = permission
    const what = isAuditing(permission)
      ? t('List all rights, as an auditor')
      : `${{ READ: t('Read'), WRITE: t('Write'), READWRITE: t('Read and write') }[permType]} · ${keysOf(permission)}`
    const command = ctl('role revoke-permission', [role, ...[key, range_end].filter(Boolean).map(fromBase64)])
    return (
      <Grant
        key={what}
        what={what}
        holder={role}
        editable={editable}
        command={command}
        revoke={() => changeAccess('role/revoke', { role, key, range_end })}
      />
    )
  }

  return (
    <div class="row">
      <Loaded from={permissions}>{(permissions) => permissions.map(grant)}</Loaded>
    </div>
  )
}
