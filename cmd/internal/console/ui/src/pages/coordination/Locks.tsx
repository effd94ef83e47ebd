import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Page } from '../../parts/Page'
import { LockList } from './LockList'

export function Locks() {
  return (
    <Page
      title={t('Locks')}
      about={t('Who holds each lock or semaphore, and who waits. Locks of etcd clients are included.')}
      command={ctl('explain lock')}
    >
      <LockList elections="none" icon="locks" example="muster ctl lock nightly" empty={t('No lock is held.')} />
    </Page>
  )
}
