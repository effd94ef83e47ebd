import { changeAccess } from '../../api/auth'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { Confirm } from '../../parts/Confirm'
import { Empty } from '../../parts/Empty'
import { Table } from '../../parts/Table'
import { EditUser } from './EditUser'
import { GrantRole } from './GrantRole'
import { UserRoles } from './UserRoles'

const deletion = (name: string) => (
  <Confirm
    title={t('Delete user {name}', { name })}
    verb={t('Delete')}
    danger
    command={ctl('user delete', [name])}
    action={() => changeAccess('user/delete', { name })}
  >
    <p>{t('Clients that depend on it lose their access at once.')}</p>
  </Confirm>
)

export function Users({ users, roles, editable }: { users: string[]; roles: string[]; editable: boolean }) {
  const actions = (user: string) => (
    <>
      <Action opens={<GrantRole user={user} roles={roles} />}>{t('Grant role')}</Action>
      <Action opens={<EditUser user={user} />}>{t('Set password')}</Action>
      <Action kind="danger" opens={deletion(user)}>
        {t('Delete')}
      </Action>
    </>
  )
  return (
    <Card title={t('Users')} actions={editable && <Action opens={<EditUser />}>{t('Add user')}</Action>}>
      <Table
        label={t('Users')}
        rows={users}
        id={(user) => user}
        perPage={10}
        empty={<Empty icon="access">{t('No users.')}</Empty>}
        columns={[
          { title: t('Name'), cell: (user) => <strong>{visible(user)}</strong> },
          { title: t('Roles'), cell: (user) => <UserRoles user={user} editable={editable} /> },
          editable && { title: t('Actions'), kind: 'actions', cell: actions },
        ]}
      />
    </Card>
  )
}
