import { inspect } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { Charts } from './Charts'
import { Health } from './Health'
import { MemberTable } from './MemberTable'
import { Problems } from './Problems'

export function Overview() {
  const cluster = useLoad((signal) => inspect('overview', {}, signal), [], { every: 2000 })
  return (
    <Page title={t('Overview')} about={t('What is broken, why, and what to do about it.')} command={ctl('doctor')}>
      <Problems />
      <Loaded from={cluster}>{(cluster) => <Health cluster={cluster} />}</Loaded>
      <Charts />
      {cluster.data && (
        <Card title={t('Members')}>
          <MemberTable members={cluster.data.members} />
        </Card>
      )}
    </Page>
  )
}
