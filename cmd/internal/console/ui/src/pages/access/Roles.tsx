import { changeAccess } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { Confirm } from '../../parts/Confirm'
import { Empty } from '../../parts/Empty'
import { Table } from '../../parts/Table'
import { AddRole } from './AddRole'
import { GrantPermission } from './GrantPermission'
import { Holders } from './Holders'
import { RolePermissions } from './RolePermissions'

const deletion = (role: string) => (
  <Confirm
    title={t('Delete role {role}', { role })}
    verb={t('Delete')}
    danger
    command={ctl('role delete', [role])}
    action={() => changeAccess('role/delete', { role })}
  >
    <p>{t('Clients that depend on it lose their access at once.')}</p>
    <Holders role={role} />
  </Confirm>
)

const actions = (role: string) => (
  <>
    <Action opens={<GrantPermission role={role} />}>{t('Grant permission')}</Action>
    <Action kind="danger" opens={deletion(role)}>
      {t('Delete')}
    </Action>
  </>
)

export function Roles({ roles, editable }: { roles: string[]; editable: boolean }) {
  return (
    <Card title={t('Roles')} actions={editable && <Action opens={<AddRole />}>{t('Add role')}</Action>}>
      <Table
        label={t('Roles')}
        rows={roles}
        id={(role) => role}
        perPage={10}
        empty={<Empty icon="access">{t('No roles.')}</Empty>}
        columns={[
          { title: t('Name'), cell: (role) => <strong>{visible(role)}</strong> },
          {
            title: t('Permissions'),
            cell: (role) => (role === 'root' ? t('Everything') : <RolePermissions role={role} editable={editable} />),
          },
          editable && { title: t('Actions'), kind: 'actions', cell: (role) => role !== 'root' && actions(role) },
        ]}
      />
    </Card>
  )
}
