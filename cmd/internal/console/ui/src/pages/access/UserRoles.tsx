import { changeAccess, rolesOf } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { Grant } from './Grant'

export function UserRoles({ user, editable }: { user: string; editable: boolean }) {
  const roles = useLoad((signal) => rolesOf(user, signal), [user])
  const grant = (role: string) => (
    <Grant
      key={role}
      what={visible(role)}
      holder={user}
      editable={editable}
      command={ctl('user revoke-role', [user, role])}
      revoke={() => changeAccess('user/revoke', { name: user, role })}
    />
  )
  return (
    <div class="row">
      <Loaded from={roles}>{(roles) => roles.map(grant)}</Loaded>
    </div>
  )
}
