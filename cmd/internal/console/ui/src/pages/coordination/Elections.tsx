import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { Empty } from '../../parts/Empty'
import { Page } from '../../parts/Page'
import { LockList } from './LockList'

export function Elections() {
  return (
    <Page
      title={t('Elections')}
      about={t('Who leads each election, and who is next. Elections of etcd clients are included.')}
      command={ctl('explain lock')}
    >
      <LockList
        elections="only"
        empty={
          <Empty icon="elections" example="muster ctl elect primary 10.0.0.7:8080">
            {t('No elections.')}
          </Empty>
        }
      />
    </Page>
  )
}
