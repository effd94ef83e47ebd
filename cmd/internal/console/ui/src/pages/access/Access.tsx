import { listUsersAndRoles } from '../../api/auth'
import { readOnly, session } from '../../api/session'
import { ctl, runnable } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Page } from '../../parts/Page'
import { Holders } from './Holders'
import { May } from './May'
import { Roles } from './Roles'
import { Users } from './Users'

export function Access() {
  const { users_on, root, auditor, user } = session.value!
  const seesAll = root || auditor
  const lists = useLoad(listUsersAndRoles, [seesAll])
  const editable = root && !readOnly.value
  return (
    <Page
      title={t('Users and roles')}
      about={t('Users have roles, and roles have permissions on keys.')}
      command={seesAll ? ctl('user list') : ctl('user get', [user])}
    >
      {!users_on && (
        <Notice tone="warn">
          {t('Authentication is off: every client may do everything. To turn it on, add the user root and run:')}{' '}
          <code>{runnable('muster ctl auth enable')}</code>
        </Notice>
      )}
      {!seesAll && <Notice>{t('Without the root role you see only yourself and your own roles.')}</Notice>}
      <Loaded from={lists}>
        {({ users, roles }) => (
          <>
            {users.length > 0 && <May users={users} />}
            <Users users={users} roles={roles} editable={editable} />
            {seesAll && (
              <Card title={t('Identities, host groups and tokens')}>
                <Holders grantable={editable ? roles : undefined} />
              </Card>
            )}
            <Roles roles={roles} editable={editable} />
          </>
        )}
      </Loaded>
    </Page>
  )
}
