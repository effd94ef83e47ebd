import { changeAccess } from '../../api/auth'
import { inspect, type RoleHolder } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Badge } from '../../parts/Badge'
import { Empty } from '../../parts/Empty'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Table } from '../../parts/Table'
import { Grant } from './Grant'
import { GrantRole } from './GrantRole'

type Props = { role?: string; grantable?: string[] }

const kindOf = ({ kind }: RoleHolder) => ({ user: t('User'), identity: t('Identity'), group: t('Host group'), token: t('Token') })[kind]

const otherRightsOf = (holder: RoleHolder) =>
  holder.for === 'member' ? (
    <Badge>{t('Member: full control')}</Badge>
  ) : (
    holder.services && t('Registers {services}', { services: visible(holder.services.join(', ')) })
  )

/** Lists the holders of one role, or all identities, host groups and tokens. If there are roles to grant, identities can be edited. */
export function Holders({ role, grantable }: Props) {
  const answer = useLoad((signal) => inspect('holders', { role }, signal), [role])
  const isEditable = (holder: RoleHolder) => !!grantable && holder.kind === 'identity' && !holder.group && holder.for !== 'member'

  const rolesOf = (holder: RoleHolder) => (
    <div class="row">
      {holder.roles?.map((name) => (
        <Grant
          key={name}
          what={visible(name)}
          holder={holder.name}
          editable={isEditable(holder)}
          command={ctl('user revoke-role', [holder.name, name])}
          revoke={() => changeAccess('user/revoke', { name: holder.name, role: name })}
        />
      ))}
      {holder.local_roles?.map((name) => (
        <Badge key={`local ${name}`}>{t('{role}, for local programs', { role: visible(name) })}</Badge>
      ))}
      {holder.unix_users?.flatMap(({ name, roles, services }) => [
        roles && (
          <Badge key={`roles ${name}`}>
            {t('{roles}, for the Unix user {user}', { roles: visible(roles.join(', ')), user: visible(name) })}
          </Badge>
        ),
        services && (
          <Badge key={`services ${name}`}>
            {t('The Unix user {user} registers {services}', { user: visible(name), services: visible(services.join(', ')) })}
          </Badge>
        ),
      ])}
    </div>
  )
  const actions = (holder: RoleHolder) =>
    isEditable(holder) && <Action opens={<GrantRole user={holder.name} roles={grantable ?? []} />}>{t('Grant role')}</Action>

  return (
    <Loaded from={answer}>
      {({ holders, more }) => (
        <>
          <Table
            label={role ? t('Holders') : t('Identities, host groups and tokens')}
            rows={holders}
            id={(holder) => `${holder.kind} ${holder.name}`}
            empty={<Empty icon="access">{t('No holders.')}</Empty>}
            columns={[
              { title: t('Name'), cell: (holder) => <strong>{visible(holder.name)}</strong> },
              { title: t('Kind'), cell: kindOf },
              { title: t('Roles'), cell: rolesOf },
              !role && { title: t('Other rights'), cell: otherRightsOf },
              { title: t('Host group'), cell: (holder) => holder.group },
              !!grantable && { title: t('Actions'), kind: 'actions', cell: actions },
            ]}
          />
          {more && (
            <Notice>
              {t('There are more. To list all, run:')}{' '}
              {role ? (
                <code>{ctl('role holders', [role])}</code>
              ) : (
                <>
                  <code>{ctl('identity list')}</code> <code>{ctl('token list')}</code>
                </>
              )}
            </Notice>
          )}
        </>
      )}
    </Loaded>
  )
}
