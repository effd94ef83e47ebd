import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Page } from '../../parts/Page'
import { LockList } from './LockList'

export function Elections() {
  return (
    <Page
      title={t('Elections')}
      about={t('Who leads each election, and who is next. Elections of etcd clients are included.')}
      command={ctl('explain lock')}
    >
      <LockList elections="only" icon="elections" example="muster ctl elect primary 10.0.0.7:8080" empty={t('No elections.')} />
    </Page>
  )
}
